//! An application with a near cache of either language, behind one interface, so that one check serves both libraries.

pub mod calls;
pub mod node;
mod rust;

use std::path::Path;
use std::rc::Rc;

use slotcast_verify::writes::Fate;

use crate::application::calls::{Call, Failed, Observer, Reply, Settings};
use crate::application::node::NodeHost;
use crate::application::rust::RustCache;
use crate::clock;

/// Which library.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Language {
    Rust,
    Node,
}

/// Where caches live: in this process, or in one Node process.
pub enum Application {
    Rust(Observer),
    Node(Rc<NodeHost>),
}

impl Application {
    /// `library` is the folder of the package for Node.
    pub fn start(language: Language, library: &Path, observer: Observer) -> Result<Application, String> {
        Ok(match language {
            Language::Rust => Application::Rust(observer),
            Language::Node => Application::Node(Rc::new(NodeHost::start(library, observer)?)),
        })
    }

    /// Makes a cache that shares nothing with the application's others.
    pub async fn open(&self, settings: &Settings) -> Result<Cache, String> {
        Ok(match self {
            Application::Rust(observer) => Cache::Rust(RustCache::open(settings, observer).await?),
            Application::Node(process) => Cache::Node(process.clone(), process.open(settings).await?),
        })
    }
}

/// One near cache.
pub enum Cache {
    Rust(RustCache),
    /// With its number in the process.
    Node(Rc<NodeHost>, u64),
}

impl Cache {
    /// Keys and values contain no white space.
    pub async fn call(&self, key: &str, call: Call<'_>) -> Result<Reply, Failed> {
        match self {
            Cache::Rust(cache) => cache.call(key, call).await,
            Cache::Node(process, number) => process.call(*number, key, call).await,
        }
    }
}

/// What has become of a write behind that has just ended so.
pub fn fate(result: &Result<Reply, Failed>) -> Fate {
    match result {
        Ok(_) => Fate::Acknowledged(clock::now()),
        Err(failed) if failed.is_certain => Fate::Never,
        Err(_) => Fate::Unknown,
    }
}
