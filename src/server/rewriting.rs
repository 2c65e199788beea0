//! Takes a node's configuration out of the meaning of a request, before a log or another node sees it.

use slotcast_command::stream::stream_producers::with_defaults;
use slotcast_keyspace::types::producers::Retention;
use slotcast_session::context::Context;
use slotcast_session::renames::unrenamed;
use slotcast_wire::args::{Args, OwnedArgs};

fn stream_defaults(context: &Context) -> Retention {
    let live = context.config.live();
    Retention { duration: live.stream_idmp_duration.into(), size: live.stream_idmp_maxsize.into() }
}

/// Whether any request is rewritten at this node.
pub fn is_needed(context: &Context) -> bool {
    !context.config.startup.renames.is_empty() || stream_defaults(context) != Retention::default()
}

/// The request under its command's own name, and with the `stream-idmp-*` settings if it depends on them. `None`: it stays as it is.
pub fn rewritten(context: &Context, args: Args<'_>) -> Option<OwnedArgs> {
    let unrenamed = unrenamed(&context.config.startup.renames, args);
    let args = unrenamed.as_ref().map_or(args, OwnedArgs::as_args);
    with_defaults(args, stream_defaults(context)).or(unrenamed)
}
