//! The requests that replace a key, at either kind of target.

use slotcast_base::time::Millis;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::slot::SLOTS;

use crate::client::failure::Failure;
use crate::follow::rewrite::Rewriter;
use crate::follow::shards::Shards;

/// For a value that fits into one request.
pub fn restore_request(name: &[u8], payload: &[u8], deadline: Option<Millis>) -> OwnedArgs {
    let deadline = deadline.unwrap_or(0).to_string();
    OwnedArgs::from_iter([b"RESTORE", name, deadline.as_bytes(), payload, b"REPLACE", b"ABSTTL"])
}

/// For any value. A large one grows under a temporary name in its slot; if that is left behind, the next scan removes it.
pub fn in_slices(
    name: &[u8],
    payload: &[u8],
    deadline: Option<Millis>,
    mut send: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (rewriter, mut failure) = (Rewriter::new(Shards::one(), &[0..=SLOTS as u16 - 1]), None);
    let sent = rewriter.payload(0, name, deadline, payload, &mut |_, _, requests| {
        failure = send(requests).err();
        failure.as_ref().map_or(Ok(()), |_| Err("it is not sent on".into()))
    });
    sent.map_err(|why| failure.unwrap_or(Failure::Lasting(why)))
}
