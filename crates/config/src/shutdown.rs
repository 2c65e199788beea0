//! The options of SHUTDOWN, which `shutdown-on-sigterm` and `shutdown-on-sigint` take too.

/// What they ask for. A cluster's node saves only keys that have shrunk: its log holds what was acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AtEnd {
    /// SAVE, NOSAVE.
    pub save: Option<bool>,
    /// FORCE: end even if it fails.
    pub force: bool,
    /// NOW: a cluster's node waits neither for replicas nor for clients.
    pub now: bool,
}

impl AtEnd {
    /// With one more option, in either case. `None`: it is unknown, or contradicts an earlier one.
    pub fn with(self, option: &[u8]) -> Option<Self> {
        match option.to_ascii_lowercase().as_slice() {
            b"nosave" if self.save != Some(true) => Some(Self { save: Some(false), ..self }),
            b"save" if self.save != Some(false) => Some(Self { save: Some(true), ..self }),
            b"force" => Some(Self { force: true, ..self }),
            b"now" => Some(Self { now: true, ..self }),
            _ => None,
        }
    }
}

/// The value of such a directive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OnSignal {
    /// As CONFIG GET shows it.
    pub words: String,
    /// What it asks for.
    pub at_end: AtEnd,
}

impl OnSignal {
    /// Valkey's `safe` and `failover` are about its cluster; here a cluster's node always hands its shards over.
    const WITHOUT_EFFECT: [&str; 3] = ["default", "safe", "failover"];

    /// `Err` is the reason, in Redis's words.
    pub fn read(words: &[&str]) -> Result<Self, String> {
        let words = words.join(" ").to_ascii_lowercase();
        let mut options = words.split_whitespace().filter(|word| !Self::WITHOUT_EFFECT.contains(word));
        let Some(at_end) = options.try_fold(AtEnd::default(), |at_end, word| at_end.with(word.as_bytes()))
        else {
            let has = |option| words.split(' ').any(|word| word == option);
            return Err(match has("save") && has("nosave") {
                true => "shutdown options SAVE and NOSAVE can't be used simultaneously".to_owned(),
                false => {
                    "argument(s) must be one of the following: default, save, nosave, now, force".to_owned()
                }
            });
        };
        Ok(Self { words, at_end })
    }
}
