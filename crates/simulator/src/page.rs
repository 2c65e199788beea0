//! The page: three files that are part of the program, what is to be seen as JSON, and orders from its buttons.

use std::convert::Infallible;
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::SHARDS;
use crate::judge::Tally;
use crate::line::Way;
use crate::nodes::State;
use crate::orders::{Order, SCENARIOS, Scenario};
use crate::stage::Stage;
use crate::world::{Event, Mode, View};

const HTML: &str = include_str!("../page/index.html");
const CSS: &str = include_str!("../page/page.css");
const SCRIPT: &str = include_str!("../page/page.js");

/// Who leads each shard, asked for now and then.
pub type Leaders = watch::Receiver<[Option<usize>; SHARDS]>;

#[derive(Serialize)]
struct Kind {
    title: &'static str,
    cells: Vec<String>,
    #[serde(flatten)]
    tally: Tally,
    queries: u64,
}

#[derive(Serialize)]
struct Application {
    stream: &'static str,
    data: &'static str,
    stands_still: bool,
    #[serde(flatten)]
    view: View,
}

/// All that there is to be seen.
#[derive(Serialize)]
struct Scene {
    seconds: f64,
    is_playing: bool,
    is_database_away: bool,
    kinds: Vec<Kind>,
    applications: Vec<Application>,
    nodes: Vec<State>,
    leaders: [Option<usize>; SHARDS],
    events: Vec<Event>,
}

impl Scene {
    fn of(stage: &Stage, leaders: &Leaders) -> Scene {
        let world = &stage.world;
        let kind = |mode: Mode| {
            let judge = world.judge(mode);
            let queries = world.database.queries(mode);
            Kind { title: mode.title(), cells: judge.letters(), tally: judge.tally, queries }
        };
        let application = |number: usize| {
            let cut = stage.lines[number].state();
            Application {
                stream: name(cut.stream),
                data: name(cut.data),
                stands_still: stage.applications[number].stands_still(),
                view: world.view(number),
            }
        };
        Scene {
            seconds: world.now().as_secs_f64(),
            is_playing: stage.is_playing(),
            is_database_away: world.database.is_away(),
            kinds: Mode::ALL.map(kind).into(),
            applications: (0..stage.applications.len()).map(application).collect(),
            nodes: stage.nodes.states(),
            leaders: *leaders.borrow(),
            events: world.events(),
        }
    }
}

fn name(way: Way) -> &'static str {
    match way {
        Way::Open => "open",
        Way::Cut => "cut",
        Way::Silent => "silent",
    }
}

/// Answers on a listener, for ever.
pub async fn answer(listener: TcpListener, stage: Arc<Stage>, leaders: Leaders) {
    loop {
        // One that can't be accepted is the browser's affair, which tries again.
        let Ok((stream, _)) = listener.accept().await else { continue };
        let (stage, leaders) = (stage.clone(), leaders.clone());
        tokio::spawn(async move {
            let service = service_fn(|request: Request<Incoming>| {
                let (stage, leaders) = (stage.clone(), leaders.clone());
                async move { Ok::<_, Infallible>(respond(&stage, &leaders, &request).await) }
            });
            let _ = hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream), service)
                .await;
        });
    }
}

async fn respond(stage: &Arc<Stage>, leaders: &Leaders, request: &Request<Incoming>) -> Response<String> {
    let path = request.uri().path();
    match (request.method(), path) {
        (&Method::GET, "/") => typed("text/html; charset=utf-8", HTML.to_owned()),
        (&Method::GET, "/page.css") => typed("text/css", CSS.to_owned()),
        (&Method::GET, "/page.js") => typed("text/javascript", SCRIPT.to_owned()),
        (&Method::GET, "/scenarios") => {
            let told = SCENARIOS.map(|scenario| [scenario.name, scenario.about]);
            typed("application/json", serde_json::to_string(&told).unwrap_or_default())
        }
        (&Method::GET, "/scene") => {
            let scene = serde_json::to_string(&Scene::of(stage, leaders));
            typed("application/json", scene.unwrap_or_default())
        }
        (&Method::POST, _) => match path.strip_prefix("/play/").and_then(Scenario::named) {
            Some(scenario) => {
                let stage = stage.clone();
                tokio::spawn(async move { stage.play(scenario).await });
                status(StatusCode::NO_CONTENT)
            }
            None => order(stage, path).await,
        },
        _ => status(StatusCode::NOT_FOUND),
    }
}

/// `/order/cut/stream/3`
async fn order(stage: &Arc<Stage>, path: &str) -> Response<String> {
    let text = path.strip_prefix("/order/").unwrap_or_default().replace('/', " ");
    let Some(order) = Order::parse(&text) else { return status(StatusCode::BAD_REQUEST) };
    stage.world.tell(text);
    stage.obey(&order).await;
    status(StatusCode::NO_CONTENT)
}

fn typed(kind: &'static str, text: String) -> Response<String> {
    let mut response = Response::new(text);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

fn status(status: StatusCode) -> Response<String> {
    let mut response = Response::new(String::new());
    *response.status_mut() = status;
    response
}
