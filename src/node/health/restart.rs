//! Reads the configuration, the users and the TLS files as a restart would, and changes nothing.

use slotcast_config::Config;
use slotcast_config::source::is_stream;
use slotcast_net::tls::certificates::Certificates;
use slotcast_session::renames;
use slotcast_session::table::vocabulary;
use slotcast_session::users::file::configured;
use tracing::level_filters::LevelFilter;
use tracing::{Dispatch, dispatcher, warn};
use tracing_subscriber::layer::SubscriberExt;

/// Why a start would fail.
#[derive(PartialEq, Eq)]
struct Obstacle {
    /// What does not load.
    subject: &'static str,
    /// The error may quote a line with a password, so only the log gets it.
    error: String,
}

/// Remembers the last result, to log each obstacle once.
pub struct RestartCheck {
    /// Swallows the parsers' warnings, which the start has logged already.
    silence: Dispatch,
    last: Option<Obstacle>,
}

impl RestartCheck {
    /// One that has found nothing yet.
    pub fn new() -> Self {
        Self { silence: Dispatch::new(tracing_subscriber::registry().with(LevelFilter::OFF)), last: None }
    }

    /// Reads the files: blocking.
    pub fn run(&mut self, config: &Config) {
        let found = dispatcher::with_default(&self.silence, || load(config).err());
        if found != self.last
            && let Some(obstacle) = &found
        {
            warn!("this node would not start again: {}", obstacle.error);
        }
        self.last = found;
    }

    /// The last result, as a sentence that goes on from the node's name.
    pub fn trouble(&self) -> Option<String> {
        let subject = self.last.as_ref()?.subject;
        Some(format!("would not start again: it cannot load its {subject}. Its log says why."))
    }
}

fn load(running: &Config) -> Result<(), Obstacle> {
    let of = |subject| move |error| Obstacle { subject, error };
    let reread = running.reread().map_err(|error| error.to_string()).map_err(of("configuration"))?;
    let config = reread.as_ref().unwrap_or(running);
    renames::check(&config.startup.renames).map_err(of("configuration"))?;
    if !is_stream(&config.startup.aclfile) {
        let subject = if config.startup.aclfile.is_empty() { "configuration" } else { "aclfile" };
        configured(config, vocabulary()).map_err(of(subject))?;
    }
    if config.startup.uses_tls() {
        Certificates::load(&config.configured.tls, config.startup.tls_cluster)
            .map_err(of("TLS certificate, key or CAs"))?;
    }
    Ok(())
}
