//! A near cache: values that an application has read from a slotcast cluster, kept in its own process.
//!
//! A hit costs no network. What keeps it right are streams of invalidations from a few nodes that together have all
//! shards. A stream has a *position* in each shard's history: after a lost connection, a failover or a restart of the node
//! the shard is followed from there, at whichever node has it, and only what has changed meanwhile is dropped. Every value
//! carries the position it was read at, so a value that arrives behind its own invalidation is recognised, whichever
//! connection was faster.
//!
//! **What is promised.** While the streams are well, an entry disappears within a round trip of the write that overtakes
//! it. When they are cut, entries are served for at most [`Options::max_staleness`] more, counted from when a quorum
//! of the shard last vouched for its stream; then reads go to the cluster and the entries wait until the stream has caught
//! up. A client reads its own writes, also when it waits for a fetch that another of its tasks began. A key's values are
//! never seen to go back. This is bounded staleness, not linearizability.
//!
//! **What it costs.** A cache hears only of its database and its [prefixes](options::Options::prefixes); under heavy load a node
//! gathers their changes for up to 10 ms. One that nobody has used for 5 s suspends its streams, and catches up at its next read.
//!
//! ```no_run
//! # async fn example() -> Result<(), slotcast_near_cache::error::Error> {
//! use slotcast_near_cache::cache::NearCache;
//! use slotcast_near_cache::options::Options;
//!
//! let cache = NearCache::connect(Options::new(["127.0.0.1:7001", "127.0.0.1:7002"])).await?;
//! cache.set("product:42", "a chair", None).await?;
//! assert_eq!(cache.get("product:42").await?.as_deref(), Some(&b"a chair"[..])); // from this process
//! println!("{:?}", cache.stats());
//! cache.close().await;
//! # Ok(())
//! # }
//! ```
//!
//! The rooms, from the bottom: [`l1`] decides, without I/O and without a clock, what may be served and kept (the four
//! rules), [`told`] takes in what a stream says, [`follow`] decides, likewise, which shard is followed at which node (with
//! `cover` and `pause`); `socket`, `connection`, `cluster`, `stream` and `follower` are the network; `flights` lets those who want the
//! same share a fetch, `fetching` reads what isn't here, [`loading`] has the application load what nobody has, as
//! [`policy`] says, once (`lease`); [`recovery`] decides what is written later, and [`recovering`] does it; [`write_behind`]
//! keeps in the cluster what the source gets later; [`batch`] collects a request's writes; [`events`] tells what happens, and
//! [`failure`] what goes wrong unseen; [`cache`] puts them together, and [`builder`] adds the application's hooks.
//!
//! [`Options::max_staleness`]: options::Options::max_staleness

#![warn(rustdoc::private_intra_doc_links)] // users read these pages without the private items

pub mod cache;
pub mod error;
pub mod events;
pub mod failure;
pub mod follow;
mod hits;
mod identity;
mod memory;
#[cfg(test)]
mod model;
mod net;
pub mod options;
pub mod policy;
mod read;
pub mod scope;
mod start;
mod write;

// Released paths: they stay, whichever folder a module lies in.
pub use memory::{content, l1, told};
pub use read::loading;
pub use start::{builder, changes, positions};
pub use write::{batch, recovering, recovery, write_behind};

/// The guide's examples are compiled.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/reference/near-cache.md")]
struct Guide;

/// The manual's example is compiled.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/near-cache.md")]
struct Manual;
