//! A master's replication history, which tells whether an offset means the same writes there as where it was counted.

use redis_protocol::resp2::types::OwnedFrame;

use crate::client::reply::{field, number};

/// A master's replication id and offset, and those of the master that it has replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    /// `master_replid`.
    pub id: String,
    /// `master_repl_offset`.
    pub offset: u64,
    /// `master_replid2`, and `second_repl_offset`: the first offset that the two do not share.
    pub previous: Option<(String, u64)>,
}

impl History {
    /// Reads INFO's section on replication.
    pub fn of(report: &OwnedFrame) -> Option<Self> {
        Some(Self {
            id: field(report, "master_replid")?,
            offset: number(report, "master_repl_offset")?,
            previous: field(report, "master_replid2").zip(number(report, "second_repl_offset")),
        })
    }

    /// Whether this master has all writes up to that position. Under its own id it has, also if they are newer than this reading.
    pub fn contains(&self, id: &str, offset: u64) -> bool {
        id == self.id || self.previous.as_ref().is_some_and(|(previous, end)| id == previous && offset < *end)
    }

    /// How many bytes of the stream with this id it shares, if that is its predecessor's.
    pub fn inherited(&self, id: &str) -> Option<u64> {
        let (_, end) = self.previous.as_ref().filter(|(previous, _)| previous == id)?;
        end.checked_sub(1)
    }

    /// Whether the id is this master's or its predecessor's.
    pub fn knows(&self, id: &str) -> bool {
        self.contains(id, 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(end: i64) -> History {
        let text = format!(
            "master_replid:new\r\nmaster_replid2:old\r\nmaster_repl_offset:500\r\nsecond_repl_offset:{end}\r\n"
        );
        History::of(&OwnedFrame::BulkString(text.into())).unwrap()
    }

    #[test]
    fn an_old_id_counts_only_up_to_the_failover() {
        assert!(history(101).contains("old", 100) && history(101).contains("new", 600));
        assert!(!history(101).contains("old", 101) && !history(101).contains("other", 1));
        assert!(history(101).knows("old") && !history(-1).knows("old"));
    }
}
