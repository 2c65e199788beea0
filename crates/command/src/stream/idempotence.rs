//! The options by which XADD adds a producer's message only once: `IDMP producer iid` and `IDMPAUTO producer`.
//!
//! Three further options are slotcast's own. They keep a request's effect a function of its words:
//!
//! - `IDMP-DEFAULTS duration size` carries the `stream-idmp-*` settings of the node that has received it.
//! - `IDMP-INITIAL duration size` carries those of an import's source, for a stream that the request creates. XGROUP CREATE takes it too.
//! - `IDMP-REPLAY` says that the source of an import has decided. The id is `*` for a duplicate, and otherwise the message's entry.

use std::borrow::Cow;

use slotcast_base::id::StreamId;
use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::producers::{Message, Producers, Retention};
use slotcast_keyspace::types::stream::Stream;
use slotcast_wire::args::{Args, OwnedArgs};
use twox_hash::XxHash3_128;

use crate::argument::{integer, is_word};
use crate::error::CommandError;

/// The option that carries a node's settings.
pub const DEFAULTS: &str = "idmp-defaults";
/// The option that carries the settings of an import's source.
pub const INITIAL: &str = "idmp-initial";
/// The option of an imported XADD.
pub const REPLAY: &str = "idmp-replay";

fn syntax(why: &str) -> CommandError {
    CommandError(format!("ERR syntax error, {why}").into())
}

/// The request with [`DEFAULTS`] or [`INITIAL`] behind its first `at` words.
pub fn with_retention(args: Args<'_>, at: usize, option: &str, retention: Retention) -> OwnedArgs {
    let duration = retention.duration.to_string();
    let size = retention.size.to_string();
    let words = [option, &duration, &size].map(str::as_bytes);
    args.to(at).iter().chain(words).chain(args.from(at)).collect()
}

/// The retention of such an option, if these words begin with it.
pub(super) fn parse_retention(option: &str, words: Args<'_>) -> Result<Option<Retention>, CommandError> {
    if words.len() < 3 || !is_word(words.at(0), option) {
        return Ok(None);
    }
    let retention = Retention::new(integer(words.at(1))? as u64, integer(words.at(2))? as u64);
    retention.map(Some).ok_or(CommandError::SYNTAX)
}

/// Those of an XADD's options that concern its producer.
#[derive(Clone, Copy, Default)]
pub(super) struct Idempotence<'a> {
    pub producer: Option<&'a [u8]>,
    pub initial: Option<Retention>,
    /// `None`: it is derived from the fields.
    iid: Option<&'a [u8]>,
    defaults: Retention,
    is_replayed: bool,
}

impl<'a> Idempotence<'a> {
    /// Takes in the option that these words begin with, and returns its length. `None`: it is none of these.
    pub fn parse(&mut self, words: Args<'a>) -> Result<Option<usize>, CommandError> {
        if let Some(defaults) = parse_retention(DEFAULTS, words)? {
            self.defaults = defaults;
            return Ok(Some(3));
        }
        if let Some(initial) = parse_retention(INITIAL, words)? {
            self.initial = Some(initial);
            return Ok(Some(3));
        }
        let (option, iid) = match words.at(0) {
            word if is_word(word, "idmp") && words.len() > 2 => ("IDMP", words.get(2)),
            word if is_word(word, "idmpauto") && words.len() > 1 => ("IDMPAUTO", None),
            word if is_word(word, REPLAY) => {
                self.is_replayed = true;
                return Ok(Some(1));
            }
            _ => return Ok(None),
        };
        if self.producer.replace(words.at(1)).is_some() {
            return Err(syntax("IDMP/IDMPAUTO specified multiple times"));
        }
        if words.at(1).is_empty() {
            return Err(syntax(&format!("{option} requires a non-empty producer ID")));
        }
        if iid.is_some_and(<[u8]>::is_empty) {
            return Err(syntax("IDMP requires a non-empty idempotent ID"));
        }
        self.iid = iid;
        Ok(Some(2 + usize::from(iid.is_some())))
    }

    /// An iid expires by its entry's id, so a client leaves that id to the stream.
    pub fn check_id(&self, id: &[u8]) -> Result<(), CommandError> {
        if self.producer.is_some() && !self.is_replayed && id != b"*" {
            return Err(syntax("IDMP/IDMPAUTO can be used only with auto-generated IDs"));
        }
        Ok(())
    }

    /// `None` for an XADD that names no producer.
    pub fn submission(&self, fields: Args<'_>) -> Option<Submission<'a>> {
        let producer = self.producer?;
        let iid = self.iid.map_or_else(|| derived_iid(fields).into(), Cow::Borrowed);
        Some(Submission { producer, iid, defaults: self.defaults, is_replayed: self.is_replayed })
    }
}

/// The iid of IDMPAUTO, which ignores the order of the fields. It has to be Redis's, so that imported iids match.
fn derived_iid(fields: Args<'_>) -> Vec<u8> {
    let mut sums = [0u64; 2];
    let mut parity = 0;
    for at in (0..fields.len()).step_by(2) {
        let name = fields.at(at);
        let hash =
            XxHash3_128::oneshot(&[name, &(name.len() as u64).to_le_bytes(), fields.at(at + 1)].concat());
        for (sum, half) in sums.iter_mut().zip(halves(hash)) {
            *sum = sum.wrapping_add(half);
        }
        parity ^= hash;
    }
    let crossed = sums.into_iter().zip(halves(parity).into_iter().rev());
    crossed.flat_map(|(sum, half)| (sum ^ half.rotate_left(1)).to_le_bytes()).collect()
}

/// The low half first.
fn halves(number: u128) -> [u64; 2] {
    [number as u64, (number >> 64) as u64]
}

/// A message that a producer wants added once.
pub(super) struct Submission<'a> {
    producer: &'a [u8],
    iid: Cow<'a, [u8]>,
    defaults: Retention,
    is_replayed: bool,
}

impl Submission<'_> {
    /// If the message is to become no new entry, notes that and returns the id to reply with. `wanted`: the request's id.
    pub fn deduplicate(
        &self,
        keys: &mut Locked<'_>,
        key: &[u8],
        wanted: &[u8],
    ) -> Result<Option<StreamId>, CommandError> {
        let Some(stream) = keys.get::<Stream>(key)? else { return Ok(None) };
        let known =
            stream.producers().and_then(|producers| producers.find(self.producer, &self.iid, keys.now()));
        let decided = StreamId::parse(wanted, 0);
        let entry = match decided {
            Some(entry) => Some(entry).filter(|entry| *entry <= stream.marks().last),
            // The iid may have expired since the source found it.
            None if self.is_replayed => known.or(Some(StreamId::MIN)),
            None => known,
        };
        let Some(entry) = entry else { return Ok(None) };
        keys.events.call_changes(None);
        keys.edit(key, |stream: &mut Stream| {
            if decided.is_some() && decided != known {
                self.record(stream, entry);
            } else {
                let Producers { duplicates, .. } = stream.producers_mut(self.defaults);
                *duplicates = duplicates.saturating_add(1);
            }
            (true, ())
        })?;
        Ok(Some(entry))
    }

    /// Remembers the entry that the message has become.
    pub fn record(&self, stream: &mut Stream, entry: StreamId) {
        stream.producers_mut(self.defaults).record(Message {
            producer: self.producer,
            iid: &self.iid,
            entry,
        });
    }
}
