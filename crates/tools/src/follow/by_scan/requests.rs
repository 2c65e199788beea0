//! The requests that replace a key, at either kind of target.

use slotcast_base::time::Millis;
use slotcast_keyspace::rdb::content::Content;
use slotcast_keyspace::rdb::dialect::Dialect;
use slotcast_keyspace::rdb::payload::dump_in;
use slotcast_wire::args::OwnedArgs;

use crate::client::failure::Failure;
use crate::follow::rewrite::Rewriter;
use crate::follow::rewrite::value::WHOLE_BYTES;
use crate::follow::shards::{ALL_SLOTS, Shards};

/// The one request for a value that is small enough for any `proto-max-bulk-len`.
pub fn restore_request(
    name: &[u8],
    content: &Content<'_>,
    deadline: Option<Millis>,
    dialect: Dialect,
) -> Option<OwnedArgs> {
    (content.is_in_memory() && content.size() <= WHOLE_BYTES as u64).then(|| {
        let (deadline, payload) = (deadline.unwrap_or(0).to_string(), dump_in(dialect, &content.last));
        OwnedArgs::from_iter([b"RESTORE", name, deadline.as_bytes(), &payload, b"REPLACE", b"ABSTTL"])
    })
}

/// For any other value. It grows under a temporary name in its slot; if that is left behind, the next scan removes it.
pub fn in_slices(
    name: &[u8],
    content: &Content<'_>,
    deadline: Option<Millis>,
    dialect: Dialect,
    mut send: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (rewriter, mut failure) = (Rewriter::new(Shards::one(), &[ALL_SLOTS], dialect), None);
    let sent = rewriter.content(0, name, deadline, content, &mut |_, _, requests| {
        failure = send(requests).err();
        failure.as_ref().map_or(Ok(()), |_| Err("it is not sent on".into()))
    });
    sent.map_err(|why| failure.unwrap_or(Failure::lasting(why)))
}
