//! Near caches in front of a real cluster, to be looked at while things break: `cargo run -p slotcast-simulator`, and open the
//! address that it prints. docs/reference/simulator.md is its guide.
//!
//! Ten applications ([`application`]) have four caches each, one of a kind: slotcast's near cache ([`resuming`]) and three
//! others for comparison ([`tracking`], [`backplane`], [`expiring`]). They reach the cluster ([`nodes`]) over lines that can be
//! cut ([`mod@line`]). All read all keys again and again, which is judged ([`judge`]), and change some, in the [`database`] first.
//! What is done to them is written in [`orders`]; [`stage`] does it; [`page`] and [`headless`] show what comes of it.

mod application;
mod backplane;
mod caches;
mod channel;
mod database;
mod expiring;
mod headless;
mod judge;
mod line;
mod nodes;
mod orders;
mod page;
mod resuming;
mod server;
mod stage;
mod tracking;
mod world;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use clap::builder::PossibleValuesParser;
use tokio::net::TcpListener;
use tokio::signal::ctrl_c;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::orders::{SCENARIOS, Scenario};
use crate::stage::Stage;

/// Applications, each with a cache of each kind.
pub const CACHES: usize = 10;
/// Keys that they read.
pub const KEYS: usize = 16;
/// Of the cluster, which has as many nodes.
pub const SHARDS: usize = 3;

/// The page is told so often who leads.
const LEADERS: Duration = Duration::from_millis(500);

/// Near caches in front of a real cluster, on a page: cut them off, kill leaders, and see what four kinds of caches do.
#[derive(Parser)]
struct Flags {
    /// The page's port on this machine; 0: any free one
    #[arg(long, default_value_t = 7070)]
    port: u16,
    /// Play a scenario, print what came of it, and end
    #[arg(long, requires = "scenario")]
    headless: bool,
    /// The scenario to begin with
    #[arg(long, value_parser = PossibleValuesParser::new(SCENARIOS.map(|scenario| scenario.name)))]
    scenario: Option<String>,
    /// Who writes which key, and when
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// End with 1 if slotcast's caches did not do what they promise
    #[arg(long, requires = "headless")]
    assert: bool,
    /// The server's binary [default: SLOTCAST_BINARY, or the one beside this program, built if there is none]
    #[arg(long)]
    server: Option<PathBuf>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let flags = Flags::parse();
    tokio::select! {
        ended = run(&flags) => ended.unwrap_or_else(|error| {
            eprintln!("slotcast-simulator: {error}");
            ExitCode::FAILURE
        }),
        _ = told_to_end() => ExitCode::SUCCESS,
    }
}

/// The nodes end with this process only if it ends in order.
async fn told_to_end() {
    match signal(SignalKind::terminate()) {
        Ok(mut terminated) => tokio::select! {
            _ = terminated.recv() => {}
            _ = ctrl_c() => {}
        },
        Err(_) => drop(ctrl_c().await),
    }
}

async fn run(flags: &Flags) -> Result<ExitCode, String> {
    let server = server::find(flags.server.clone())?;
    let scenario = flags.scenario.as_deref().and_then(Scenario::named);
    if let Some(scenario) = scenario.filter(|_| flags.headless) {
        let stage = Stage::open(&server).await?;
        tokio::spawn(stage.clone().keep_writing(flags.seed));
        let broken = headless::play(&stage, scenario).await?;
        if let Some(broken) = &broken {
            println!("slotcast's caches broke their promise: {broken}");
        }
        return Ok(if flags.assert && broken.is_some() { ExitCode::FAILURE } else { ExitCode::SUCCESS });
    }
    let listener = TcpListener::bind(("127.0.0.1", flags.port)).await;
    let listener =
        listener.map_err(|error| format!("port {}: {error}; --port names another one", flags.port))?;
    let address = listener.local_addr().map_err(|error| error.to_string())?;
    println!("starting three nodes and ten applications ...");
    let stage = Stage::open(&server).await?;
    println!("http://{address}");
    tokio::spawn(stage.clone().keep_writing(flags.seed));
    let (tell, leaders) = watch::channel([None; SHARDS]);
    let asked = stage.clone();
    tokio::spawn(async move {
        while tell.send(asked.nodes.leaders().await).is_ok() {
            sleep(LEADERS).await;
        }
    });
    if let Some(scenario) = scenario {
        let stage: Arc<Stage> = stage.clone();
        tokio::spawn(async move { stage.play(scenario).await });
    }
    page::answer(listener, stage, leaders).await;
    Ok(ExitCode::SUCCESS)
}
