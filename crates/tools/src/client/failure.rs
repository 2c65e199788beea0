//! Whether a request that has failed is worth another attempt.

use redis_protocol::resp2::types::OwnedFrame;
use slotcast_keyspace::rdb::unfit::Unfit;

use crate::client::reply::printable;

/// Codes of errors after which a request may be sent again.
const AGAIN: [&str; 8] =
    ["MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "LOADING", "UNCERTAIN", "MASTERDOWN", "BUSY"];

/// Why something was not done, in words for people.
#[derive(Debug)]
pub enum Failure {
    /// Slots or leaderships have moved, or a node is gone; another attempt may succeed.
    Passing(String),
    /// Another attempt would end the same.
    Lasting(String),
}

/// Whether an error reply is one of a failover, a slot move or a start.
pub fn is_passing(error: &str) -> bool {
    AGAIN.contains(&error.split(' ').next().unwrap_or_default())
}

/// Fails with the first error among these replies.
pub fn first_error(replies: &[OwnedFrame]) -> Result<(), Failure> {
    replies.iter().try_for_each(|reply| match reply {
        OwnedFrame::Error(error) if is_passing(error) => Err(Failure::Passing(printable(error.as_bytes()))),
        OwnedFrame::Error(error) => Err(Failure::Lasting(printable(error.as_bytes()))),
        _ => Ok(()),
    })
}

/// Adds the likely cause to the error with which a server has refused a document or a filter, whole or in parts.
pub fn with_missing_module(error: String) -> String {
    let signs = ["unknown command 'JSON.", "unknown command 'BF."];
    // slotcast gives a reason behind these words, and needs no module.
    match error.ends_with("ERR Bad data format") || signs.iter().any(|sign| error.contains(sign)) {
        true => format!(
            "{}. The target may lack the key's type: a JSON document needs a JSON module there, and a Bloom \
             filter Redis's Bloom module",
            error.split(", with args beginning").next().unwrap_or_default()
        ),
        false => error,
    }
}

impl From<Failure> for String {
    fn from((Failure::Passing(why) | Failure::Lasting(why)): Failure) -> Self {
        why
    }
}

impl From<Unfit> for Failure {
    fn from(why: Unfit) -> Self {
        Failure::Lasting(format!("its file: {why}"))
    }
}
