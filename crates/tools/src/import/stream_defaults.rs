//! Redis's `stream-idmp-*` settings. A stream takes them when it is created, and the command that Redis passes on does not name them.

use slotcast_base::version;
use slotcast_command::argument::is_word;
use slotcast_command::stream::idempotence::{INITIAL, with_retention};
use slotcast_keyspace::rdb::payload::{dump, is_plain_stream, restore};
use slotcast_keyspace::types::producers::{Producers, Retention};
use slotcast_keyspace::types::value::Value;
use slotcast_wire::args::{Args, OwnedArgs};

/// The directives for a [`Retention`]'s duration and size.
pub const DIRECTIVES: [&str; 2] = ["stream-idmp-duration", "stream-idmp-maxsize"];

/// The request that gives a new stream the source's retention. `None`: this one does, or it creates no stream.
pub fn spell_out(args: Args<'_>, retention: Retention) -> Option<OwnedArgs> {
    if retention == Retention::default() || args.len() < 4 {
        return None;
    }
    match args.name() {
        name if is_word(name, "xadd") => Some(with_retention(args, 2, INITIAL, retention)),
        name if is_word(name, "xgroup") && is_word(args.at(1), "create") => {
            Some(with_retention(args, args.len(), INITIAL, retention))
        }
        name if is_word(name, "restore") && is_plain_stream(args.at(3)) => {
            // Like Redis, that version passes over the producers that slotcast appends to a payload.
            let Ok(Value::Stream(mut stream)) = restore(args.at(3), version::EXTENDED_STREAMS - 1) else {
                return None;
            };
            stream.set_producers(Producers::new(retention));
            let payload = dump(Value::Stream(stream).as_ref());
            Some(args.to(3).iter().chain([&payload[..]]).chain(args.from(4)).collect())
        }
        _ => None,
    }
}
