//! Files of settings, and the files that they `include`. Knows no other directive's meaning, but for `dir`.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use crate::syntax::{self, Line, Origin};
use crate::{encoding, table};

/// Longest configuration read, in bytes; a longer one is a mistake (a device, a data file).
const LONGEST_FILE: u64 = 1 << 20;
/// Files that include one another, at most; more are refused.
const DEEPEST: usize = 16;
/// Files that are included in all, at most; more are refused.
const MOST_FILES: usize = 1000;

/// Where something is wrong, if a line is to blame, and what.
pub type Refusal = (Option<Origin>, String);

/// The settings of a file, without a look at what they mean.
pub fn read(name: &str, file: std::io::Result<impl Read>) -> Result<Vec<Line>, Refusal> {
    let mut bytes = Vec::new();
    match file.and_then(|file| file.take(LONGEST_FILE).read_to_end(&mut bytes)) {
        Ok(size) if size as u64 == LONGEST_FILE => {
            Err((None, format!("{name}: larger than 1 MiB; not a configuration file")))
        }
        Ok(_) => lines(name, &bytes),
        Err(error) => Err((None, format!("cannot read {name}: {error}"))),
    }
}

/// The same of its bytes.
pub fn lines(file: &str, bytes: &[u8]) -> Result<Vec<Line>, Refusal> {
    let mut lines = Vec::new();
    for (number, line) in (1..).zip(encoding::lines(bytes).map_err(|why| (None, format!("{file}: {why}")))?) {
        let (origin, text) = (Origin::Line(file.to_owned(), number), String::from_utf8_lossy(&line));
        let words = match syntax::words(&text) {
            Ok(words) if words.is_empty() => continue,
            Ok(_) if text.as_bytes() != line => Err("this line is not UTF-8: save the file as UTF-8"),
            words => words,
        };
        match words {
            Ok(words) => lines.push(Line { origin, words }),
            Err(reason) => {
                // A name that is unknown may be a secret's, misspelt.
                let message = match text.split_whitespace().next().and_then(table::find) {
                    Some(row) if table::SECRETS.contains(&row.name) => format!("'{}': {reason}", row.name),
                    Some(_) => format!("'{}': {reason}", text.trim()),
                    None => reason.to_owned(),
                };
                return Err((Some(origin), message));
            }
        }
    }
    Ok(lines)
}

/// The same lines, with those of the files in the place of each `include`.
pub fn with_included(lines: Vec<Line>) -> Result<Vec<Line>, Refusal> {
    let mut including = Including::default();
    including.take(lines)?;
    Ok(including.lines)
}

#[derive(Default)]
struct Including {
    lines: Vec<Line>,
    /// The included files that are being read.
    open: Vec<PathBuf>,
    files: usize,
    /// The last `dir` so far.
    dir: Option<PathBuf>,
}

impl Including {
    fn take(&mut self, lines: Vec<Line>) -> Result<(), Refusal> {
        for line in lines {
            let is = |name: &str| line.words.first().is_some_and(|first| first.eq_ignore_ascii_case(name));
            if is("include") {
                self.include(&line)?;
                continue;
            }
            if is("dir") {
                self.dir = line.words.get(1).map(PathBuf::from);
            }
            self.lines.push(line);
        }
        Ok(())
    }

    fn include(&mut self, line: &Line) -> Result<(), Refusal> {
        let refusal = |why: String| (Some(line.origin.clone()), format!("include: {why}"));
        let [_, name] = &line.words[..] else {
            return Err(refusal("wrong number of arguments; expected one file, or one pattern".to_owned()));
        };
        for path in self.named(name, &line.origin).map_err(refusal)? {
            let (shown, real) = (path.display().to_string(), path.canonicalize().unwrap_or(path.clone()));
            self.files += 1;
            if self.open.contains(&real) {
                return Err(refusal(format!("{shown} includes itself")));
            }
            if self.open.len() == DEEPEST || self.files > MOST_FILES {
                return Err(refusal(format!("at most {MOST_FILES} files, and {DEEPEST} within one another")));
            }
            let lines = read(&shown, File::open(&path)).map_err(|error| match error {
                (None, why) => refusal(why),
                located => located,
            })?;
            self.open.push(real);
            self.take(lines)?;
            self.open.pop();
        }
        Ok(())
    }

    /// The files that a name or a pattern means, in the order of their names.
    ///
    /// Redis looks in its working directory, which `dir` has changed if it came before. Beside the including file is the last resort.
    fn named(&self, name: &str, origin: &Origin) -> Result<Vec<PathBuf>, String> {
        if name.is_empty() {
            return Ok(Vec::new());
        }
        let beside = if let Origin::Line(file, _) = origin { Path::new(file).parent() } else { None };
        let mut folders = [self.dir.as_deref(), Some(Path::new("")), beside].into_iter().flatten();
        if !name.contains(['*', '?', '[']) {
            let found = folders.find_map(|folder| Some(folder.join(name)).filter(|path| path.exists()));
            return Ok(vec![found.unwrap_or_else(|| name.into())]);
        }
        // As in a shell: what editors and Kubernetes keep beside a file begins with a dot.
        let options = glob::MatchOptions { require_literal_leading_dot: true, ..glob::MatchOptions::new() };
        for folder in folders {
            let pattern = Path::new(&glob::Pattern::escape(&folder.to_string_lossy())).join(name);
            let paths = glob::glob_with(&pattern.to_string_lossy(), options);
            let paths = paths.map_err(|error| format!("{name}: {}", error.msg))?.take(MOST_FILES + 1);
            let paths: Vec<PathBuf> = paths.collect::<Result<_, _>>().map_err(|error| error.to_string())?;
            if !paths.is_empty() {
                return Ok(paths);
            }
        }
        Ok(Vec::new())
    }
}
