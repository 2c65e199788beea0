//! The port of /metrics, /ready and /live: HTTP, one answer a connection, in clear.
//!
//! /metrics tells what INFO tells, to those who may use INFO: a scrape says a user and a password (HTTP's Basic), or is the
//! default user, as a new connection of a client is. The other two are for load balancers and probes, which have no password.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue, WWW_AUTHENTICATE};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use slotcast_session::context::Context;
use slotcast_session::info::exposition::page;
use slotcast_session::table::find;
use slotcast_session::users::admission::admit;
use slotcast_session::users::login::Login;
use slotcast_wire::args::OwnedArgs;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::server::Server;
use crate::server::admin::readiness;

/// Connections at once: Prometheus has one a scrape. Further ones wait to be accepted.
const AT_ONCE: usize = 8;
/// A connection's whole life. Who has not read the answer by then is closed.
const PATIENCE: Duration = Duration::from_secs(10);
/// Who has not asked by then is closed, so that the silent keep nobody out for long.
const SILENCE: Duration = Duration::from_millis(500);
/// After accepting has failed (no file descriptors left, most likely).
const PAUSE: Duration = Duration::from_millis(500);

/// Prometheus's text format.
const FORMAT: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
const CHALLENGE: HeaderValue = HeaderValue::from_static("Basic realm=\"slotcast\"");

/// Answers on a listener, for ever.
pub async fn answer(listener: TcpListener, server: Arc<Server>) {
    let free = Arc::new(Semaphore::new(AT_ONCE));
    while let Ok(turn) = free.clone().acquire_owned().await {
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(%error, "cannot accept a connection to metrics-port");
                sleep(PAUSE).await;
                continue;
            }
        };
        let server = server.clone();
        tokio::spawn(async move {
            let _turn = turn;
            let service = service_fn(|request: Request<Incoming>| {
                let response = respond(&server, from, &request);
                async { Ok::<_, Infallible>(response) }
            });
            let mut http = hyper::server::conn::http1::Builder::new();
            http.keep_alive(false).timer(TokioTimer::new()).header_read_timeout(SILENCE);
            // Whoever sends no HTTP, or goes away, hears and costs nothing more.
            let _ = timeout(PATIENCE, http.serve_connection(TokioIo::new(stream), service)).await;
        });
    }
}

fn respond(server: &Server, from: SocketAddr, request: &Request<Incoming>) -> Response<String> {
    let is_read = request.method() == Method::GET || request.method() == Method::HEAD;
    match request.uri().path() {
        "/metrics" | "/ready" | "/live" if !is_read => {
            refusal(StatusCode::METHOD_NOT_ALLOWED, "GET reads the figures.\n")
        }
        "/metrics" => metrics(&server.context, from, request),
        "/ready" => match readiness::obstacle(server) {
            Some(why) => refusal(StatusCode::SERVICE_UNAVAILABLE, &format!("not ready: {why}\n")),
            None => Response::new("ready\n".to_owned()),
        },
        "/live" => Response::new("live\n".to_owned()),
        _ => refusal(StatusCode::NOT_FOUND, "The figures are at /metrics.\n"),
    }
}

fn metrics(context: &Context, from: SocketAddr, request: &Request<Incoming>) -> Response<String> {
    let Some(login) = login(context, from, request.headers()).filter(Login::is_authenticated) else {
        let mut response =
            refusal(StatusCode::UNAUTHORIZED, "A user and its password are needed (basic_auth).\n");
        response.headers_mut().insert(WWW_AUTHENTICATE, CHALLENGE);
        return response;
    };
    if !may_ask(&login) {
        return refusal(StatusCode::FORBIDDEN, "This user may not use INFO.\n");
    }
    let mut response = Response::new(page(context));
    response.headers_mut().insert(CONTENT_TYPE, FORMAT);
    response
}

fn refusal(status: StatusCode, why: &str) -> Response<String> {
    let mut response = Response::new(why.to_owned());
    *response.status_mut() = status;
    response
}

/// Who asks; none: somebody whose name or password is wrong, which ACL LOG shows.
fn login(context: &Context, from: SocketAddr, headers: &HeaderMap) -> Option<Login> {
    let Some(credentials) = headers.get(AUTHORIZATION) else { return Some(Login::begin(&context.users)) };
    let (scheme, encoded) = credentials.to_str().ok()?.split_once(' ')?;
    let decoded = STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    let (name, password) = (&decoded[..colon], &decoded[colon + 1..]);
    let login = Login::with_password(&context.users, name, password);
    if login.is_none() {
        context.note_denial("toplevel", "auth", b"/metrics", name, format!("addr={from}"));
    }
    login
}

fn may_ask(login: &Login) -> bool {
    let request: OwnedArgs = ["info"].iter().collect();
    find(b"info").is_some_and(|info| admit(login.user(), "info", info.command, request.as_args()).is_ok())
}
