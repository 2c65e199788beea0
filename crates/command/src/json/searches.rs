//! How often one request may search one document. Each path has a budget of its own, so a request with many of them could
//! otherwise hold a large document's lock for minutes.

use slotcast_keyspace::types::document::limits::MAX_TEXT;
use slotcast_keyspace::types::document::node::Node;

use crate::error::{CommandError, Outcome};
use crate::json::path::query::Path;

/// Searches that are allowed in a document of any size.
const FREE_SEARCHES: usize = 64;
/// Beyond those, a request is refused once it has searched so many bytes of text in one document.
const MAX_SEARCHED: usize = MAX_TEXT;
/// A smaller document counts as this, because a path may take many steps in any document.
const MIN_SIZE: usize = 256 << 10;

const TOO_MANY: CommandError =
    CommandError::text("ERR too many JSON paths search one document; send fewer at a time");

/// The searches of one document so far. A path of names and indexes is none.
#[derive(Default)]
pub struct Searches {
    count: usize,
    bytes: usize,
}

impl Searches {
    pub fn admit(&mut self, path: &Path<'_>, root: Node<'_>) -> Outcome {
        if !path.is_plain() {
            self.count += 1;
            self.bytes += root.text_size().max(MIN_SIZE);
        }
        if self.count > FREE_SEARCHES && self.bytes > MAX_SEARCHED { Err(TOO_MANY) } else { Ok(()) }
    }
}
