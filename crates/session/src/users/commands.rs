//! Which commands a user may run: the rules in their order, and what they come to.
//!
//! The rules are what is kept and shown: `+@read` grants what a later version counts among the reads. The set of names is
//! worked out from them, so they cannot say different things. An older Redis 7.0 shows an equivalent list of its own making.

use std::collections::{BTreeMap, BTreeSet};

use crate::users::absent;
use crate::users::rule::RuleError;
use crate::users::vocabulary::{Vocabulary, is_category};

/// See the module's documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandRules {
    /// `+@all` is what the others start from; otherwise `-@all`.
    all: bool,
    /// Granted or taken: `get`, `config|set`, `select|0`, `@read`; in lower case, none twice.
    rules: Vec<(bool, String)>,
}

/// What rules come to.
#[derive(Clone, Debug, Default)]
pub struct Allowed {
    /// Every command, whatever it is.
    pub all: bool,
    names: foldhash::HashSet<&'static str>,
    /// Commands that are allowed with certain first arguments only.
    first_words: BTreeMap<&'static str, BTreeSet<String>>,
}

impl CommandRules {
    /// `+@all` and `-@all`.
    pub fn reset(&mut self, all: bool) {
        *self = Self { all, rules: Vec::new() };
    }

    /// A rule without its sign.
    pub fn push(&mut self, grants: bool, target: &str, vocabulary: &Vocabulary) -> Result<(), RuleError> {
        let target = target.to_ascii_lowercase();
        check(grants, &target, vocabulary)?;
        self.put(grants, target);
        Ok(())
    }

    /// The same, whatever this version knows: a user may come from a newer one.
    pub fn put(&mut self, grants: bool, target: String) {
        if target == "@all" {
            return self.reset(grants);
        }
        // What says something of the same commands, or of their subcommands, is overruled.
        let overruled = |rule: &str| {
            rule.strip_prefix(&target).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        };
        self.rules.retain(|(_, rule)| !overruled(rule));
        self.rules.push((grants, target));
    }

    /// As ACL LIST shows them.
    pub fn words(&self) -> impl Iterator<Item = String> {
        let sign = |grants: bool| if grants { '+' } else { '-' };
        let first = format!("{}@all", sign(self.all));
        std::iter::once(first)
            .chain(self.rules.iter().map(move |(grants, rule)| format!("{}{rule}", sign(*grants))))
    }

    /// What they come to.
    pub fn allowed(&self, vocabulary: &Vocabulary) -> Allowed {
        let mut allowed =
            Allowed { all: self.all && self.rules.iter().all(|(grants, _)| *grants), ..Allowed::default() };
        if self.all {
            allowed.names.extend(vocabulary.all());
        }
        for (grants, rule) in &self.rules {
            let names: Vec<&'static str> = match rule.starts_with('@') {
                true if is_category(rule) => {
                    vocabulary.category(rule).flat_map(|name| vocabulary.with_subcommands(name)).collect()
                }
                true if absent::knows(rule) => Vec::new(),
                // A newer version's category is taken: nobody here knows what is in it.
                true if !grants => vocabulary.all().collect(),
                true => Vec::new(),
                false => vocabulary.with_subcommands(rule).collect(),
            };
            if let Some((name, word)) = rule.split_once('|').filter(|_| names.is_empty() && *grants) {
                let name = vocabulary.with_subcommands(name).next();
                name.map(|name| allowed.first_words.entry(name).or_default().insert(word.to_owned()));
            }
            for name in names {
                allowed.first_words.remove(name);
                if *grants {
                    allowed.names.insert(name)
                } else {
                    allowed.names.remove(name)
                };
            }
        }
        allowed
    }
}

impl Allowed {
    /// `+select|0` for each command that is allowed with a certain first argument.
    pub fn first_word_rules(&self) -> Vec<Vec<u8>> {
        let pairs =
            self.first_words.iter().flat_map(|(name, words)| words.iter().map(move |word| (name, word)));
        pairs.map(|(name, word)| format!("+{name}|{word}").into_bytes()).collect()
    }

    /// Whether a command may run; `first`: its first argument.
    pub fn admits(&self, name: &str, first: Option<&[u8]>) -> bool {
        self.all
            || self.names.contains(name)
            || self.first_words.get(name).zip(first).is_some_and(|(words, first)| {
                words.iter().any(|word| first.eq_ignore_ascii_case(word.as_bytes()))
            })
    }
}

/// Whether a rule speaks of something that there is.
fn check(grants: bool, target: &str, vocabulary: &Vocabulary) -> Result<(), RuleError> {
    let known = if target.starts_with('@') {
        target == "@all" || is_category(target)
    } else {
        vocabulary.has(target)
    };
    match target.rsplit_once('|') {
        _ if known || absent::knows(target) => Ok(()),
        Some((command, word)) if grants && vocabulary.has(command) => match word {
            _ if command.contains('|') => Err(RuleError::FirstWordOfSubcommand),
            "" => Err(RuleError::Syntax),
            _ if vocabulary.is_container(command) => Err(RuleError::Unknown),
            _ => Ok(()),
        },
        _ => Err(RuleError::Unknown),
    }
}
