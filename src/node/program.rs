//! A node as a process: started on the real system, and run until a signal or SHUTDOWN.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use slotcast_config::Config;
use slotcast_event_loop::blocking_pool::reserve_threads;
use slotcast_net::tls::certificates::Certificates;
use slotcast_session::renames;
use slotcast_session::table::vocabulary;
use slotcast_session::users::file::configured;
use tracing::{error, info};

use crate::node::hung_stop::{ExitGuard, PATIENCE};
use crate::node::listening::await_names;
use crate::node::signals::Signals;
use crate::node::supervision::{tell_ready, tell_stopping};
use crate::node::system::System;
use crate::node::{Node, descriptors, single};
use crate::server::Server;

/// How long the exit waits for background work, which may be reading from a hung disk.
const LAST_WORK: Duration = Duration::from_secs(1);

/// Runs a node until a signal or SHUTDOWN. An error is a failure to start, in words for the operator.
pub fn run(mut config: Config) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| format!("cannot start: {error}"))?;
    let reserve =
        reserve_threads(runtime.handle()).map_err(|error| format!("cannot start a thread: {error}"))?;
    let result = runtime.block_on(async {
        let mut signals = Signals::watch()?;
        tokio::select! {
            biased;
            named = await_names(&mut config.startup) => named?,
            _ = signals.any() => return Ok(()),
        }
        let config = Arc::new(config);
        let descriptors = descriptors::Reserve::make(config.clone());
        let system = System::start(config.clone())?;
        let node = Node::start(config.clone(), &system, rand::random(), &mut signals).await?;
        if let Some(task) = &node.cluster {
            tokio::spawn(descriptors.follow(task.cluster.topology()));
        }
        tell_ready(&config.startup);
        until_stopped(&node, signals).await.keep_until_exit();
        info!("bye");
        Ok(())
    });
    reserve.release();
    runtime.shutdown_timeout(LAST_WORK);
    result
}

/// What the start would refuse of users and commands. A missing `aclfile` and unusable TLS files only get a warning,
/// because the node's machine may have the right ones.
pub fn check(config: &Config) -> Result<(), String> {
    renames::check(&config.startup.renames)?;
    if config.startup.uses_tls()
        && let Err(why) = Certificates::load(&config.live().tls, config.startup.tls_cluster)
    {
        eprintln!("slotcast: warning: a node would not start on this machine as this user: {why}");
    }
    let file = &config.startup.aclfile;
    if file.is_empty() || std::path::Path::new(file).exists() {
        return configured(config, vocabulary()).map(drop);
    }
    eprintln!("slotcast: aclfile {file} is not there, and its users are not checked");
    Ok(())
}

/// Stops in order when it is told to. A single node that cannot save its keys goes on, as Redis does.
async fn until_stopped(node: &Node, mut signals: Signals) -> ExitGuard {
    let server = &node.server;
    let context = &server.context;
    loop {
        stop_request(server, &mut signals).await;
        let startup = &context.config.startup;
        match &node.cluster {
            Some(cluster) => {
                tell_stopping(startup);
                let handover = context.config.live().shutdown_timeout;
                let guard = ExitGuard::arm(startup.dir.clone().into(), handover, PATIENCE);
                let mut stopped = pin!(cluster.stop(server.clone()));
                loop {
                    tokio::select! {
                        () = &mut stopped => break,
                        // A further request may say NOW.
                        () = stop_request(server, &mut signals) => {}
                    }
                }
                return guard;
            }
            None => match stop_single(server, &mut signals).await {
                Ok(guard) => {
                    tell_stopping(startup);
                    return guard;
                }
                Err(why) => error!("not stopped, since the keys cannot be saved: {why}"),
            },
        }
        server.drain.cancel(&context.clients);
        context.observations.is_stopping.store(false, Relaxed);
    }
}

async fn stop_request(server: &Server, signals: &mut Signals) {
    let context = &server.context;
    tokio::select! {
        stop = signals.any() => context.saves.at_end(stop.options(&context.config)),
        () = server.shutdown.notified() => info!("SHUTDOWN: stopping"),
    }
}

/// A node that must save serves on until its disk answers, or until another request lets it stop without saving.
async fn stop_single(server: &Server, signals: &mut Signals) -> Result<ExitGuard, String> {
    server.context.observations.is_stopping.store(true, Relaxed);
    let arm =
        |patience| ExitGuard::arm(server.context.config.startup.dir.clone().into(), Duration::ZERO, patience);
    let mut wish = server.context.saves.status().at_end;
    let mut able = pin!(single::until_able_to_save(server));
    while single::patience_at_end(server, wish).is_none() {
        tokio::select! {
            () = &mut able => break,
            () = stop_request(server, signals) => {}
        }
        // A plain SIGTERM must not take back a SHUTDOWN SAVE.
        let later = server.context.saves.status().at_end;
        wish.save = later.save.or(wish.save);
        wish.force |= later.force;
    }
    let _while_saving = single::patience_at_end(server, wish).map(arm);
    single::end(server, wish).await?;
    Ok(arm(PATIENCE))
}
