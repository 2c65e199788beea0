//! Redis's settings for new Bloom filters. It passes BF.ADD on as it came, so a replay has to name the numbers that applied there.

use slotcast_command::argument::is_word;
use slotcast_wire::args::{Args, OwnedArgs};

/// A directive, its option of BF.INSERT, and the value that slotcast always uses.
const SETTINGS: [(&str, &str, f64); 3] = [
    ("bf-error-rate", "ERROR", 0.01),
    ("bf-initial-size", "CAPACITY", 100.0),
    ("bf-expansion-factor", EXPANSION, 2.0),
];
const EXPANSION: &str = "EXPANSION";

#[derive(Clone, Debug, PartialEq, Eq)]
struct Setting {
    directive: &'static str,
    option: &'static str,
    value: String,
}

/// The settings of a source that differ from slotcast's constants.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FilterDefaults(Vec<Setting>);

impl FilterDefaults {
    /// From the value of each directive, where that is known.
    pub fn new(mut value_of: impl FnMut(&str) -> Option<String>) -> Self {
        let changed = SETTINGS.into_iter().filter_map(|(directive, option, ours)| {
            let value = value_of(directive).filter(|value| value.parse() != Ok(ours))?;
            Some(Setting { directive, option, value })
        });
        Self(changed.collect())
    }

    /// Each directive with its value.
    pub fn changed(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|setting| (setting.directive, setting.value.as_str()))
    }

    /// The request that creates the source's filter here. `None`: this one does, or it creates none.
    pub fn spell_out(&self, args: Args<'_>) -> Option<OwnedArgs> {
        if self.0.is_empty() {
            return None;
        }
        let is = |name| is_word(args.name(), name);
        if is("bf.reserve") && args.len() == 4 {
            let Setting { option, value, .. } = self.0.iter().find(|setting| setting.option == EXPANSION)?;
            return Some(args.iter().chain([option.as_bytes(), value.as_bytes()]).collect());
        }
        let items = (is("bf.add") || is("bf.madd")).then_some(&b"ITEMS"[..]);
        // The request's own options come later, and so they win.
        let options = self.0.iter().flat_map(|setting| [setting.option.as_bytes(), setting.value.as_bytes()]);
        let words = [b"BF.INSERT", args.at(1)].into_iter().chain(options).chain(items).chain(args.from(2));
        (items.is_some() || is("bf.insert")).then(|| words.collect())
    }
}
