//! What a comparison has found, and how it is printed.

use std::collections::BTreeSet;

/// Findings of one kind that are named. Further ones are only counted.
const MAX_NAMED: usize = 100;

/// The findings of one kind.
#[derive(Default)]
pub struct Findings {
    named: BTreeSet<String>,
    pub count: u64,
}

impl Findings {
    pub fn add(&mut self, line: String) {
        self.count += 1;
        if self.named.len() < MAX_NAMED {
            self.named.insert(line);
        }
    }

    fn print(&self, kind: &str, say: &dyn Fn(&str)) {
        self.named.iter().for_each(|line| say(&format!("{kind}: {line}")));
        if let more @ 1.. = self.count - self.named.len() as u64 {
            say(&format!("{kind}: and {more} more"));
        }
    }
}

#[derive(Default)]
pub struct Report {
    pub equal: u64,
    pub different: Findings,
    /// Never at rest for long enough.
    pub changing: Findings,
    /// Equal as far as a replica of the source would be.
    pub unreplicated: Findings,
    /// The import did not advance when it was waited for.
    pub is_stalled: bool,
}

impl Report {
    pub fn print(&self, say: &dyn Fn(&str)) {
        self.unreplicated.print("note", say);
        self.changing.print("not compared", say);
        self.different.print("different", say);
        if self.is_stalled {
            say("note: the import is not running, so the target lacks the source's latest writes");
        }
        let verdict = if self.different.count == 0 { "no difference" } else { "the sides differ" };
        let (equal, different, changing) = (self.equal, self.different.count, self.changing.count);
        say(&format!("{verdict}: {equal} keys equal, {different} different, {changing} not compared"));
    }
}
