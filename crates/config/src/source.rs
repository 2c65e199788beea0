//! Where a node's settings came from, so that it can find out what a restart would read.

use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

use crate::file::{self, Refusal};
use crate::syntax::Line;

/// The file and the flags of a command line.
#[derive(Default)]
pub(crate) struct Source {
    /// The file, if it can be read a second time.
    file: Option<String>,
    /// The settings from a pipe or standard input, and then the flags.
    kept: Vec<Line>,
}

impl Source {
    /// `stdin` stands for the file `-`.
    pub fn new(name: Option<&str>, stdin: &mut dyn Read, flags: Vec<Line>) -> Result<Source, Refusal> {
        let mut source = Source::default();
        match name {
            Some("-") => source.kept = file::read("<stdin>", Ok(stdin))?,
            Some(name) if Path::new(name).is_file() => source.file = Some(name.to_owned()),
            Some(name) => source.kept = file::read(name, File::open(name))?,
            None => {}
        }
        source.kept.extend(flags);
        Ok(source)
    }

    /// All settings, with the file as it is now.
    pub fn lines(&self) -> Result<Vec<Line>, Refusal> {
        let mut lines = match &self.file {
            Some(name) => file::read(name, File::open(name))?,
            None => Vec::new(),
        };
        lines.extend_from_slice(&self.kept);
        Ok(lines)
    }
}

/// Whether a name stands for a pipe or a device, which a second reader would find empty, or wait at.
pub fn is_stream(name: &str) -> bool {
    fs::metadata(name).is_ok_and(|found| !found.is_file() && !found.is_dir())
}

/// Whether a line includes a [stream](is_stream).
pub(crate) fn includes_stream(line: &Line) -> bool {
    matches!(&line.words[..], [directive, name] if directive.eq_ignore_ascii_case("include") && is_stream(name))
}
