//! Where an application keeps its positions from one run to the next.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::PathBuf;

use slotcast_wire::position::Position;

/// Keeps one position per shard. Its methods may block: they are called on a thread for that, one at a time.
pub trait PositionStore: Send + Sync + 'static {
    /// What was saved last; nothing if the application has never synced.
    fn load(&self) -> io::Result<Vec<Position>>;
    /// Replaces all positions, at once.
    fn save(&self, positions: &[Position]) -> io::Result<()>;
}

/// A file with one `shard:lineage:index` per line, as the near cache for Node writes it. Each process needs its own.
#[derive(Clone, Debug)]
pub struct PositionFile(PathBuf);

impl PositionFile {
    /// The file need not exist; its directory must.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }

    fn named(&self, error: io::Error) -> io::Error {
        io::Error::new(error.kind(), format!("{}: {error}", self.0.display()))
    }

    fn replace(&self, text: &str) -> io::Result<()> {
        let mut draft = self.0.clone().into_os_string();
        draft.push(".new");
        let mut file = File::create(&draft)?;
        file.write_all(text.as_bytes())?;
        // The directory needs no sync: after a power loss the older positions only repeat some changes.
        file.sync_all()?;
        fs::rename(draft, &self.0)
    }
}

impl PositionStore for PositionFile {
    fn load(&self) -> io::Result<Vec<Position>> {
        let text = match fs::read_to_string(&self.0) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            text => text.map_err(|error| self.named(error))?,
        };
        let parse = |line: &str| {
            let invalid = || io::Error::new(ErrorKind::InvalidData, format!("{line:?} is no position"));
            line.parse().map_err(|()| self.named(invalid()))
        };
        text.lines().filter(|line| !line.is_empty()).map(parse).collect()
    }

    fn save(&self, positions: &[Position]) -> io::Result<()> {
        let lines: Vec<String> = positions.iter().map(|position| format!("{position}\n")).collect();
        self.replace(&lines.concat()).map_err(|error| self.named(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_gives_back_what_was_saved_and_refuses_anything_else() {
        let path = std::env::temp_dir().join(format!("slotcast-positions-{}", std::process::id()));
        let file = PositionFile::new(&path);
        assert_eq!(file.load().unwrap(), []);
        let positions =
            [(1, i64::MAX as u64), (2, 7)].map(|(shard, lineage)| Position { shard, lineage, index: 9 });
        file.save(&positions).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "1:9223372036854775807:9\n2:7:9\n");
        assert_eq!(file.load().unwrap(), positions);
        fs::write(&path, "1:7:9\nsomething else\n").unwrap();
        assert_eq!(file.load().unwrap_err().kind(), ErrorKind::InvalidData);
        fs::remove_file(path).unwrap();
    }
}
