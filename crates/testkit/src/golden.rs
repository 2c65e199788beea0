//! Golden scripts: text files with requests (`> GET a`), each followed by its reply, and directives (`@resp3`) between them.
//! What requests and directives mean is the [`Runner`]'s. With `UPDATE_GOLDEN=1` the replies are written anew.

use std::path::Path;

/// What plays a script.
pub trait Runner {
    /// Takes a line that begins with `@`.
    fn direct(&mut self, directive: &str);

    /// Runs a request; the lines that are to stand below it.
    fn request(&mut self, line: &str) -> String;
}

/// The script with the replies it gives now in place of those it has.
fn replayed(script: &str, runner: &mut impl Runner) -> String {
    let mut replayed = String::new();
    let mut in_reply = false;
    for line in script.lines() {
        if let Some(request) = line.strip_prefix("> ") {
            replayed.extend([line, "\n", &runner.request(request)]);
            in_reply = true;
            continue;
        }
        in_reply &= !(line.is_empty() || line.starts_with(['@', '#']));
        if line.starts_with('@') {
            runner.direct(line);
        }
        if !in_reply {
            replayed.extend([line, "\n"]);
        }
    }
    replayed
}

/// Plays the script in a file; where it first gets another reply than it has, if it does.
pub fn difference(path: &Path, runner: &mut impl Runner) -> Option<String> {
    let script = std::fs::read_to_string(path).expect("a script");
    let replayed = replayed(&script, runner);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(path, &replayed).expect("a script written");
        return None;
    }
    let name = path.file_name().unwrap_or_default().display();
    match replayed.lines().zip(script.lines()).enumerate().find(|(_, (is, should))| is != should) {
        Some((at, (is, should))) => Some(format!("{name}:{}: expected {should:?}, got {is:?}", at + 1)),
        None => {
            (replayed.lines().count() != script.lines().count()).then(|| format!("{name}: ends otherwise"))
        }
    }
}
