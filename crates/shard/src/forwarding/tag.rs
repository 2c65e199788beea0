//! What makes a forwarded write count once: the tag in front of it, and the shard's memory of the tags that it has executed.
//!
//! That memory is replicated state. Tags may come in any order, so a long write or a script holds up no other.

use std::collections::BTreeMap;

use slotcast_base::codec::{Malformed, put_short, put_u32, read_short, read_u32, take};
use slotcast_base::version::{self, understood};
use slotcast_wire::reply::Proto;

/// Senders that are remembered; the one that has not written for the longest goes. It repeats a write for seconds only.
const MAX_SENDERS: usize = 1024;
/// Runs of executed numbers of one sender. Beyond it the oldest gap is closed: those writes never count, and end as uncertain.
const MAX_RUNS: usize = 4096;

/// A sender numbers its questions from here on, so that the numbers of its writes have no gaps.
pub const QUESTIONS: u64 = 1 << 63;

/// In the last byte of a tag: [`Tag::is_tracked`].
const TRACKED: u8 = 0x10;

/// Names a write batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tag {
    /// Drawn by the sender, anew with each process and each replica.
    pub life: u64,
    /// Counts its batches.
    pub number: u64,
    /// It waits for none below this.
    pub floor: u64,
    /// How many units behind the tag belong to it.
    pub units: u32,
    /// The sender has no replica: all replicas keep the replies, written in this protocol.
    pub kept: Option<Proto>,
    /// Those replies are in RESP3 and have stamps.
    pub is_stamped: bool,
    /// Their client tracks keys: the outcome has a [`Basis`](crate::forwarding::outcome::Basis), and the invalidation log notes
    /// which changes are this batch's.
    pub is_tracked: bool,
}

impl Tag {
    /// Of [`Tag::bytes`].
    pub const LENGTH: usize = 29;

    /// As the log has it.
    pub fn bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(Tag::LENGTH);
        [self.life, self.number, self.floor]
            .iter()
            .for_each(|part| out.extend_from_slice(&part.to_le_bytes()));
        put_u32(&mut out, self.units);
        let form = self
            .kept
            .map_or(0, |proto| if proto == Proto::Resp3 { 3 + u8::from(self.is_stamped) } else { 2 });
        out.push(if self.is_tracked { form | TRACKED } else { form });
        out
    }

    /// Takes one.
    pub fn read(from: &mut &[u8]) -> Result<Tag, Malformed> {
        let mut next = || take(from).map(u64::from_le_bytes);
        let (life, number, floor, units) = (next()?, next()?, next()?, read_u32(from)?);
        let [form] = take(from)?;
        let is_tracked = form & TRACKED != 0 && understood() >= version::RELAYED_TRACKING;
        let form = if is_tracked { form & !TRACKED } else { form };
        let kept = match form {
            0 => None,
            2 => Some(Proto::Resp2),
            3 | 4 => Some(Proto::Resp3),
            _ => return Err(Malformed),
        };
        Ok(Tag { life, number, floor, units, kept, is_stamped: form == 4, is_tracked })
    }

    /// Whether it names a *query*: a forwarded script or transaction that only reads. Neither such a tag nor its reply is ever logged.
    pub fn is_query(&self) -> bool {
        self.number >= QUESTIONS
    }

    /// What tells it from all others.
    pub fn id(&self) -> (u64, u64) {
        (self.life, self.number)
    }
}

/// The tags that count no more, by their senders' lives.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Marks(BTreeMap<u64, Mark>);

#[derive(Debug, Default, PartialEq, Eq)]
struct Mark {
    /// The last entry with one of its tags.
    index: u64,
    /// The first and the last number of each run, ascending.
    runs: Vec<(u64, u64)>,
}

impl Mark {
    fn add(&mut self, (first, last): (u64, u64)) {
        let from = self.runs.partition_point(|run| run.1.saturating_add(1) < first);
        let to = self.runs.partition_point(|run| run.0 <= last.saturating_add(1));
        let joined =
            self.runs[from..to].iter().fold((first, last), |all, run| (all.0.min(run.0), all.1.max(run.1)));
        self.runs.splice(from..to, [joined]);
    }
}

impl Marks {
    /// Whether a tag has been executed, or was given up by its sender.
    pub fn has(&self, (life, number): (u64, u64)) -> bool {
        let runs = self.0.get(&sender(life)).map_or(&[][..], |mark| &mark.runs);
        runs.get(runs.partition_point(|run| run.1 < number)).is_some_and(|run| run.0 <= number)
    }

    /// The entry at `index` has a tag; whether its units are executed.
    pub fn admit(&mut self, tag: &Tag, index: u64) -> bool {
        if !self.would_admit(tag) {
            return false;
        }
        let mark = self.0.entry(sender(tag.life)).or_default();
        mark.index = index;
        mark.add((tag.number, tag.number));
        let floor = if mark.runs.len() > MAX_RUNS { mark.runs[1].0.max(tag.floor) } else { tag.floor };
        floor.checked_sub(1).into_iter().for_each(|below| mark.add((0, below)));
        if self.0.len() > MAX_SENDERS {
            let oldest = self.0.iter().min_by_key(|(_, mark)| mark.index).map(|(life, _)| *life);
            self.0.retain(|life, _| Some(*life) != oldest);
        }
        true
    }

    /// The same without any change.
    pub fn would_admit(&self, tag: &Tag) -> bool {
        #[cfg(feature = "broken")]
        if slotcast_base::broken::breaks(slotcast_base::broken::Rule::RepeatExecuted) {
            return true;
        }
        !self.has(tag.id())
    }

    /// For a snapshot: the bytes of each sender.
    pub fn chunks(&self) -> Vec<Vec<u8>> {
        let chunk = |(life, mark): (&u64, &Mark)| {
            let mut out = Vec::new();
            let runs = mark.runs.iter().flat_map(|(first, last)| [*first, *last]);
            [*life, mark.index].into_iter().chain(runs).for_each(|number| put_short(&mut out, number));
            out
        };
        self.0.iter().map(chunk).collect()
    }

    /// Takes one of them in.
    pub fn restore(&mut self, mut chunk: &[u8]) -> Result<(), Malformed> {
        let (life, index) = (read_short(&mut chunk)?, read_short(&mut chunk)?);
        let mut mark = Mark { index, runs: Vec::new() };
        while !chunk.is_empty() {
            let (first, last) = (read_short(&mut chunk)?, read_short(&mut chunk)?);
            mark.add((first, last.max(first)));
        }
        self.0.insert(life, mark);
        Ok(())
    }
}

fn sender(life: u64) -> u64 {
    #[cfg(feature = "broken")]
    if slotcast_base::broken::breaks(slotcast_base::broken::Rule::LifeIgnored) {
        return 0;
    }
    life
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn tag(life: u64, number: u64, floor: u64) -> Tag {
        Tag { life, number, floor, units: 1, kept: None, is_stamped: false, is_tracked: false }
    }

    proptest! {
        #[test]
        fn a_tag_counts_once_in_any_order_also_through_a_snapshot(tags in proptest::collection::vec((0..3u64, 0..40u64, 0..400u64), 0..100)) {
            let (mut marks, mut closed) = (Marks::default(), BTreeSet::new());
            for (index, (life, number, behind)) in (1..).zip(tags) {
                let tag = tag(u64::MAX - life, number, number.saturating_sub(behind));
                prop_assert_eq!(Tag::read(&mut &tag.bytes()[..]), Ok(tag));
                let counts = closed.insert(tag.id());
                prop_assert_eq!(marks.admit(&tag, index), counts);
                closed.extend((0..tag.floor).filter(|_| counts).map(|number| (tag.life, number)));
                let mut restored = Marks::default();
                marks.chunks().iter().for_each(|chunk| restored.restore(chunk).unwrap());
                prop_assert_eq!(&restored, &marks);
            }
        }
    }

    #[test]
    fn senders_and_gaps_are_bounded() {
        let mut marks = Marks::default();
        (0..=MAX_SENDERS as u64).for_each(|life| assert!(marks.admit(&tag(life, 0, 0), life + 1)));
        assert!(!marks.has((0, 0)) && marks.has((1, 0)));
        (1..=MAX_RUNS as u64).for_each(|nth| assert!(marks.admit(&tag(1, 2 * nth, 0), 9000)));
        assert!(marks.has((1, 1)) && !marks.has((1, 3)));
    }
}
