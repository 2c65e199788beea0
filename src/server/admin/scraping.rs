//! The port of /metrics, /ready, /live and the console: HTTP, one answer a connection, in clear.
//!
//! /metrics tells what INFO tells, to those who may use INFO: a scrape says a user and a password (HTTP's Basic), or is the
//! default user, as a new connection of a client is. The console has the same login. /ready, /live and /member are for load
//! balancers and probes, which have no password.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::body::Incoming;
use hyper::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, HeaderMap, HeaderValue,
    WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use hyper::http::uri::Authority;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use slotcast_event_loop::spawn_boxed;
use slotcast_net::tls::ClientAuth;
use slotcast_session::context::Context;
use slotcast_session::info::exposition::page;
use slotcast_session::shared::serving::Serving;
use slotcast_session::users::login::Login;
use slotcast_session::users::sight::Sight;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::server::Server;
use crate::server::admin::health::verdict;
use crate::server::connection::socket::{Accepted, Listener};
use crate::server::console::history::Span;
use crate::server::console::viewer::{Viewer, may_send};
use crate::server::console::{chart, files, state};

/// Connections at once: Prometheus has one a scrape. Further ones wait to be accepted.
const AT_ONCE: usize = 8;
/// A connection's whole life. Who has not read the answer by then is closed.
const PATIENCE: Duration = Duration::from_secs(10);
/// Who has not asked by then is closed, so that the silent keep nobody out for long.
const SILENCE: Duration = Duration::from_millis(500);
/// After accepting has failed (no file descriptors left, most likely).
const PAUSE: Duration = Duration::from_millis(500);

/// What the console's page asks for.
const STATE: &str = "/console/state.json";
const CHART: &str = "/console/chart.svg";
/// Whether the node with the host name in the query belongs to the cluster: asked before its machine is taken away.
const MEMBER: &str = "/member";

/// Prometheus's text format.
const FORMAT: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
const CHALLENGE: HeaderValue = HeaderValue::from_static("Basic realm=\"slotcast\"");

/// A scraper's connection.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The connection, and where it comes from.
fn open(accepted: Accepted) -> io::Result<(Box<dyn Stream>, SocketAddr)> {
    match accepted {
        Accepted::Tcp(stream) | Accepted::Unix(stream) => {
            let from = stream.peer_addr()?;
            Ok((Box::new(TcpStream::from_std(stream)?), from))
        }
        Accepted::Simulated(wire) => Ok((Box::new(wire), ([127, 0, 0, 1], 0).into())),
    }
}

/// Answers on a listener, for ever.
pub async fn answer(mut listener: Box<dyn Listener>, server: Arc<Server>) {
    let free = Arc::new(Semaphore::new(AT_ONCE));
    while let Ok(turn) = free.clone().acquire_owned().await {
        let accepted = match poll_fn(|task| listener.poll_accept(task)).await {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(%error, "cannot accept a connection to metrics-port");
                sleep(PAUSE).await;
                continue;
            }
        };
        // A check of the port alone may have reset its connection by now.
        let Ok((stream, from)) = open(accepted) else { continue };
        let server = server.clone();
        spawn_boxed(async move {
            let _turn = turn;
            let service = service_fn(|request: Request<Incoming>| {
                let server = server.clone();
                async move { Ok::<_, Infallible>(respond(&server, from, &request.map(drop)).await) }
            });
            let mut http = hyper::server::conn::http1::Builder::new();
            http.keep_alive(false).timer(TokioTimer::new()).header_read_timeout(SILENCE);
            // Whoever sends no HTTP, or goes away, hears and costs nothing more.
            let _ = timeout(PATIENCE, http.serve_connection(TokioIo::new(stream), service)).await;
        });
    }
}

async fn respond(server: &Server, from: SocketAddr, request: &Request<()>) -> Response<String> {
    let (path, context) = (request.uri().path(), &*server.context);
    let file = files::find(path);
    if file.is_none() && !["/metrics", "/ready", "/live", MEMBER, STATE, CHART].contains(&path) {
        return refusal(StatusCode::NOT_FOUND, "The console is at /, and the figures are at /metrics.\n");
    }
    if request.method() != Method::GET && request.method() != Method::HEAD {
        return refusal(StatusCode::METHOD_NOT_ALLOWED, "GET reads the figures.\n");
    }
    match path {
        "/ready" => match context.serving() {
            ready @ Serving::Ready => Response::new(format!("{ready}\n")),
            other => refusal(StatusCode::SERVICE_UNAVAILABLE, &format!("{other}\n")),
        },
        "/live" => Response::new("live\n".to_owned()),
        MEMBER => membership(context, request.uri().query().unwrap_or_default()),
        _ => match (login(context, from, request).filter(Login::is_authenticated), file) {
            (None, _) => challenge(),
            (Some(login), _) if !may_send(login.user(), &["info"]) => {
                // Only a challenge makes a browser ask for another user.
                if path == "/" {
                    challenge()
                } else {
                    refusal(StatusCode::FORBIDDEN, "This user may not use INFO.\n")
                }
            }
            (Some(_), Some((kind, text))) => for_browser(kind, text.to_owned()),
            (Some(login), None) if path == STATE => console_state(server, &login, request).await,
            (Some(_), None) if path == CHART => match request.uri().query().and_then(chart::svg) {
                Some(svg) => for_browser("image/svg+xml", svg),
                None => refusal(StatusCode::BAD_REQUEST, "The query describes no chart.\n"),
            },
            (Some(_), None) => {
                let mut response = Response::new(page(context, &verdict::figures(server).await));
                response.headers_mut().insert(CONTENT_TYPE, FORMAT);
                response
            }
        },
    }
}

fn membership(context: &Context, query: &str) -> Response<String> {
    let Some(name) = query.strip_prefix("name=").filter(|name| !name.is_empty()) else {
        return refusal(StatusCode::BAD_REQUEST, "Ask for /member?name=HOSTNAME.\n");
    };
    let Some(view) = context.view().filter(|view| view.topology.nodes.contains_key(&view.me)) else {
        return refusal(StatusCode::SERVICE_UNAVAILABLE, "This node belongs to no cluster.\n");
    };
    let mut names = view.topology.nodes.values().filter_map(|node| node.name());
    Response::new(
        if names.any(|known| known.eq_ignore_ascii_case(name)) { "yes\n" } else { "no\n" }.to_owned(),
    )
}

async fn console_state(server: &Server, login: &Login, request: &Request<()>) -> Response<String> {
    let Some(_turn) = server.console.turn() else {
        return refusal(StatusCode::SERVICE_UNAVAILABLE, "Too many consoles ask at once.\n");
    };
    let span = if request.uri().query() == Some("history=recent") { Span::Recent } else { Span::Hour };
    let startup = &server.context.config.startup;
    // This port asks for no certificate, which may be all that guards the keys.
    let needs_certificate = startup.port == 0
        && startup.uses_tls()
        && server.context.config.live().tls.auth_clients == ClientAuth::Yes;
    let is_trusted =
        !login.user().is_open() || !needs_certificate && names_this_node(&server.context, request.headers());
    let sight = if is_trusted { Sight::of(login.user()) } else { Sight::default() };
    let mut state =
        state::gather(server, &Viewer { name: login.name(), user: login.user(), sight }, span).await;
    state["foreignHost"] = (!is_trusted).into();
    for_browser("application/json", state.to_string())
}

/// Any web site can point a name of its own at this port and have its visitors' browsers read from it (DNS rebinding). So a
/// user without a password is shown keys only if the request is addressed to an IP address, `localhost` or the node's own name.
fn names_this_node(context: &Context, headers: &HeaderMap) -> bool {
    let authority = headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    authority.is_some_and(|authority| {
        let (host, startup, live) = (authority.host(), &context.config.startup, context.config.live());
        host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || host.eq_ignore_ascii_case("localhost")
            || [&startup.own_host(&live.announce), &live.announce.hostname]
                .iter()
                .any(|own| !own.is_empty() && host.eq_ignore_ascii_case(own))
    })
}

fn for_browser(kind: &'static str, body: String) -> Response<String> {
    let mut response = Response::new(body);
    for (name, value) in [
        (CONTENT_TYPE, kind),
        (CONTENT_SECURITY_POLICY, files::POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (CACHE_CONTROL, "no-store"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn challenge() -> Response<String> {
    let mut response =
        refusal(StatusCode::UNAUTHORIZED, "A user and its password are needed (basic_auth).\n");
    response.headers_mut().insert(WWW_AUTHENTICATE, CHALLENGE);
    response
}

fn refusal(status: StatusCode, why: &str) -> Response<String> {
    let mut response = Response::new(why.to_owned());
    *response.status_mut() = status;
    response
}

/// Who asks; none: somebody whose name or password is wrong, which ACL LOG shows.
fn login(context: &Context, from: SocketAddr, request: &Request<()>) -> Option<Login> {
    let Some(credentials) = request.headers().get(AUTHORIZATION) else {
        return Some(Login::begin(&context.users));
    };
    let (scheme, encoded) = credentials.to_str().ok()?.split_once(' ')?;
    let decoded = STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    let (name, password) = (&decoded[..colon], &decoded[colon + 1..]);
    let login = Login::with_password(&context.users, name, password);
    if login.is_none() {
        context.note_denial(
            "toplevel",
            "auth",
            request.uri().path().as_bytes(),
            name,
            format!("addr={from}"),
        );
    }
    login
}
