//! What a shard of the target remembers of one master. To the shard it is opaque bytes, which each batch compares and replaces.

use crate::follow::history::History;
use crate::follow::settings::Settings;

/// What a shard stores of a position. Settings that would not fit are left out.
const MAX_BYTES: usize = 256;

/// A place in a master's replication stream. A shard at this point holds exactly what the master held there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Point {
    /// The replication id.
    pub id: String,
    /// Bytes of the stream before it, as in `master_repl_offset`.
    pub offset: u64,
    /// The selected database: a master does not repeat SELECT for a replica that resumes.
    pub database: u64,
    /// If the next command is too large for one batch: how many of its slices are applied.
    pub slices: u64,
    /// The offset behind that command; otherwise `offset`.
    pub reach: u64,
    /// No write lies between this offset and `reach`, only pings and messages. A new master must have the stream up to here.
    pub last_write: u64,
}

impl Point {
    /// Between two commands, of which the first may be a write.
    pub fn new(id: String, offset: u64, database: u64) -> Self {
        Self { id, offset, database, slices: 0, reach: offset, last_write: offset }
    }

    /// The point in a stored position; `None` until the first copy is complete.
    pub fn of(position: &[u8]) -> Option<Self> {
        Position::decode(position)?.point
    }

    /// The point of this master's stream at which it held the same keys; `None` if it lacks a write.
    ///
    /// A deposed master goes on sending pings and messages, at offsets that its successor fills with writes. So a point among
    /// those goes back to the failover. Its database does not matter there, since a new master sends SELECT before its first write.
    pub fn translated(&self, history: &History) -> Option<Self> {
        let id = history.id.clone();
        if history.contains(&self.id, self.reach) {
            return Some(Self { id, ..*self });
        }
        let failover = history.inherited(&self.id).filter(|shared| self.last_write <= *shared)?;
        Some(Self { last_write: self.last_write, ..Self::new(id, failover, self.database) })
    }

    /// Orders the points of one stream.
    pub fn rank(&self) -> (u64, u64) {
        (self.offset, self.slices)
    }
}

/// A point, and the batch that has stored it. No two batches store the same position, so a late or repeated one never applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    /// Random for each run of the tool.
    pub tool: u64,
    /// Counts that run's batches.
    pub batch: u64,
    /// `None`: the first copy is under way, and the shard has some of the keys.
    pub point: Option<Point>,
}

impl Position {
    /// As text, because operators see it in IMPORT STATUS. The master's settings at the import's beginning stand in brackets.
    pub fn encode(&self, former: &Settings) -> Vec<u8> {
        let Self { tool, batch, point } = self;
        let point = point.as_ref().map_or(
            "copying".into(),
            |Point { id, offset, database, slices, reach, last_write }| {
                format!("{id} {offset} {database} {slices} {reach} {last_write}")
            },
        );
        let bare = format!("psync {tool:x} {batch} {point}");
        let whole = format!("psync {tool:x} {batch} [{}] {point}", former.encode());
        if whole.len() <= MAX_BYTES { whole.into_bytes() } else { bare.into_bytes() }
    }

    /// `None`: empty, or not written by [`Position::encode`].
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let parts = std::str::from_utf8(bytes).ok()?.split(['[', ']']);
        let words = Vec::from_iter(parts.step_by(2).flat_map(str::split_whitespace));
        let ["psync", tool, batch, point @ ..] = &words[..] else { return None };
        let point = match *point {
            ["copying"] => None,
            // The tool of format 6 has stored no last write.
            [id, offset, database, slices, reach @ last_write]
            | [id, offset, database, slices, reach, last_write] => Some(Point {
                id: id.into(),
                offset: parse_offset(offset)?,
                database: database.parse().ok()?,
                slices: slices.parse().ok()?,
                reach: parse_offset(reach)?,
                last_write: parse_offset(last_write)?,
            }),
            _ => return None,
        };
        Some(Self { tool: u64::from_str_radix(tool, 16).ok()?, batch: batch.parse().ok()?, point })
    }
}

/// The settings that are stored with a position.
pub fn former_settings(position: &[u8]) -> Settings {
    let text = String::from_utf8_lossy(position);
    text.split(['[', ']']).nth(1).map(Settings::decode).unwrap_or_default()
}

/// Offsets are signed in Redis. That bound leaves room to add to them.
pub(super) fn parse_offset(digits: &str) -> Option<u64> {
    digits.parse::<i64>().ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_of_format_6_may_lie_right_behind_a_write() {
        assert_eq!(Point::of(b"psync 1f 2 ab 70 3 0 70"), Some(Point::new("ab".into(), 70, 3)));
    }

    #[test]
    fn what_is_written_is_read_and_nothing_else() {
        for point in [
            None,
            Some(Point { id: "ab".into(), offset: 7, database: 3, slices: 2, reach: 90, last_write: 90 }),
        ] {
            let position = Position { tool: u64::MAX, batch: 12, point };
            let settings = Settings::decode("1,,3 2 1,yes");
            let stored = position.encode(&settings);
            assert_eq!(Position::decode(&stored), Some(position));
            assert_eq!(former_settings(&stored), settings);
        }
        for other in ["", "scan 1 2 copying", "psync 1 2", "psync 1 2 ab -1 0 0 0"] {
            assert_eq!(Position::decode(other.as_bytes()), None);
        }
    }
}
