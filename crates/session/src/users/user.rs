//! A user: who may log in as it, and what it may do then. Made of rules as ACL SETUSER takes them, and shown as such.

use std::sync::{Arc, OnceLock};

use ring::digest::{SHA256, digest};

use crate::users::rule::RuleError;
use crate::users::selector::Selector;
use crate::users::vocabulary::Vocabulary;

/// Everything ACL SETUSER can say of a user. Once it is in the table of users it never changes; another takes its place.
#[derive(Clone, Debug, Default)]
pub struct User {
    enabled: bool,
    /// Any password is right.
    open: bool,
    /// `sanitize-payload` or `skip-sanitize-payload`, if it was said. Nothing here loads payloads.
    sanitize: Option<bool>,
    /// SHA-256 of each password, in hexadecimal digits.
    passwords: Vec<String>,
    root: Selector,
    /// Further rights, each a whole.
    selectors: Vec<Selector>,
    all_channels: bool,
    /// Made when its first script runs.
    permit: OnceLock<Arc<[u8]>>,
}

impl User {
    /// One that cannot do anything yet; `all_channels`: but use channels (`acl-pubsub-default`).
    pub fn new(all_channels: bool) -> Self {
        Self { root: Selector::new(all_channels), all_channels, ..Self::default() }
    }

    /// The user that rules make which were shown by [`User::words`], perhaps by a newer version.
    pub fn recall(rules: &[Vec<u8>], vocabulary: &Vocabulary) -> Result<Self, RuleError> {
        let mut user = Self::new(false);
        for rule in rules {
            match selector(rule) {
                Some(rules) => {
                    let mut selector = Selector::default();
                    rules.iter().try_for_each(|rule| selector.take_again(rule, vocabulary))?;
                    user.selectors.push(selector);
                }
                None if user.take_own(rule)? => {}
                None => user.root.take_again(rule, vocabulary)?,
            }
        }
        user.work_out(vocabulary);
        Ok(user)
    }

    /// The same; what it is to begin anew with (`reset`, further selectors) is what is set now.
    pub fn beginning_with(&self, all_channels: bool) -> Self {
        Self { all_channels, ..self.clone() }
    }

    /// The user with further rules. `Err`: which of them is refused, and why.
    pub fn with<'r>(
        &self,
        rules: impl IntoIterator<Item = &'r [u8]>,
        vocabulary: &Vocabulary,
    ) -> Result<Self, (&'r [u8], RuleError)> {
        let mut user = self.clone();
        for rule in rules {
            user.take(rule, vocabulary).map_err(|error| (rule, error))?;
        }
        user.work_out(vocabulary);
        Ok(user)
    }

    /// Whether ACL SETUSER would take these rules for a new user.
    pub fn takes(rules: &[Vec<u8>], vocabulary: &Vocabulary) -> bool {
        let mut user = Self::new(false);
        rules.iter().all(|rule| user.take(rule, vocabulary).is_ok())
    }

    fn work_out(&mut self, vocabulary: &Vocabulary) {
        self.permit.take();
        self.root.work_out(vocabulary);
        self.selectors.iter_mut().for_each(|selector| selector.work_out(vocabulary));
    }

    fn take(&mut self, rule: &[u8], vocabulary: &Vocabulary) -> Result<(), RuleError> {
        if let Some(rules) = selector(rule) {
            let mut selector = Selector::new(self.all_channels);
            rules.iter().try_for_each(|rule| selector.take(rule, vocabulary))?;
            self.selectors.push(selector);
        } else if !self.take_own(rule)? {
            self.root.take(rule, vocabulary)?;
        }
        Ok(())
    }

    /// Takes a rule about the user itself; false: it is about rights.
    fn take_own(&mut self, rule: &[u8]) -> Result<bool, RuleError> {
        match (rule.to_ascii_lowercase().as_slice(), rule) {
            (b"", _) => {}
            (b"on", _) => self.enabled = true,
            (b"off", _) => self.enabled = false,
            (b"nopass", _) => (self.open, self.passwords) = (true, Vec::new()),
            (b"resetpass", _) => (self.open, self.passwords) = (false, Vec::new()),
            (b"sanitize-payload", _) => self.sanitize = Some(true),
            (b"skip-sanitize-payload", _) => self.sanitize = Some(false),
            (b"clearselectors", _) => self.selectors = Vec::new(),
            (b"reset", _) => *self = Self { sanitize: Some(true), ..Self::new(self.all_channels) },
            (_, [b'>', password @ ..]) => self.add_password(hash(password)),
            (_, [b'#', hash @ ..]) => self.add_password(valid_hash(hash)?),
            (_, [b'<', password @ ..]) => self.remove_password(&hash(password))?,
            (_, [b'!', hash @ ..]) => self.remove_password(&valid_hash(hash)?)?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn add_password(&mut self, hash: String) {
        self.open = false;
        if !self.passwords.contains(&hash) {
            self.passwords.push(hash);
        }
    }

    fn remove_password(&mut self, hash: &str) -> Result<(), RuleError> {
        let at = self.passwords.iter().position(|known| known == hash).ok_or(RuleError::NoSuchPassword)?;
        self.passwords.remove(at);
        Ok(())
    }

    /// Whether this password lets somebody in. Hashes are compared: how long that takes tells nothing of a password.
    pub fn accepts(&self, password: &[u8]) -> bool {
        self.accepts_hash(&hash(password))
    }

    /// The same for a password's [`hash`].
    pub fn accepts_hash(&self, hash: &str) -> bool {
        self.enabled && (self.open || self.passwords.iter().any(|known| known == hash))
    }

    /// Whether it may log in at all.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Whether any password is right.
    pub fn is_open(&self) -> bool {
        self.open
    }

    /// Whether everything is allowed to it.
    pub fn is_unlimited(&self) -> bool {
        self.root.is_unlimited()
    }

    /// What its scripts may call ([`permit`](slotcast_command::access::permit)); none: everything.
    pub fn permit(&self) -> Option<Arc<[u8]>> {
        let written = || {
            let mut permit = Vec::new();
            self.selectors().for_each(|selector| selector.put_permit(&mut permit));
            permit.into()
        };
        let is_limited = !self.selectors().any(Selector::is_unlimited);
        is_limited.then(|| self.permit.get_or_init(written).clone())
    }

    /// Its rights, one after another.
    pub fn selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.selectors)
    }

    /// `on`, `nopass` and so on.
    pub fn flags(&self) -> impl Iterator<Item = &'static str> {
        let flags = [
            (true, if self.enabled { "on" } else { "off" }),
            (self.open, "nopass"),
            (self.sanitize == Some(false), "skip-sanitize-payload"),
            (self.sanitize == Some(true), "sanitize-payload"),
        ];
        flags.into_iter().filter(|(set, _)| *set).map(|(_, flag)| flag)
    }

    /// The hashes of its passwords.
    pub fn passwords(&self) -> &[String] {
        &self.passwords
    }

    /// The rules that make it, as ACL LIST shows them; a selector is one.
    pub fn words(&self) -> Vec<Vec<u8>> {
        let mut words: Vec<Vec<u8>> = self.flags().map(|flag| flag.into()).collect();
        words.extend(self.passwords.iter().map(|hash| format!("#{hash}").into_bytes()));
        words.extend(self.root.words());
        let selector = |selector: &Selector| [&b"("[..], &selector.words().join(&b' '), b")"].concat();
        words.extend(self.selectors.iter().map(selector));
        words
    }
}

/// The rules between the parentheses of a selector.
fn selector(rule: &[u8]) -> Option<Vec<&[u8]>> {
    let inner = rule.strip_prefix(b"(")?.strip_suffix(b")")?;
    Some(inner.split(|byte| *byte == b' ').filter(|rule| !rule.is_empty()).collect())
}

/// A password as it is kept.
pub fn hash(password: &[u8]) -> String {
    digest(&SHA256, password).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

fn valid_hash(hash: &[u8]) -> Result<String, RuleError> {
    let valid = hash.len() == 64 && hash.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    std::str::from_utf8(hash).ok().filter(|_| valid).map(str::to_owned).ok_or(RuleError::BadHash)
}

/// Puts the words of each selector, `(~a` `+get)`, together. `Err`: the word that opens one which never closes.
pub fn join_selectors<'r>(words: impl IntoIterator<Item = &'r [u8]>) -> Result<Vec<Vec<u8>>, &'r [u8]> {
    let mut rules: Vec<Vec<u8>> = Vec::new();
    let mut open: Option<(&[u8], Vec<u8>)> = None;
    for word in words {
        let closes = word.ends_with(b")");
        match open.take() {
            Some((first, begun)) => {
                let joined = [&begun, &b" "[..], word].concat();
                if closes { rules.push(joined) } else { open = Some((first, joined)) }
            }
            None if word.starts_with(b"(") && !closes => open = Some((word, word.to_vec())),
            None => rules.push(word.to_vec()),
        }
    }
    open.map_or(Ok(rules), |(first, _)| Err(first))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use slotcast_command::access::rights::Rights;

    use super::*;
    use crate::table::vocabulary;

    fn words(user: &User) -> String {
        String::from_utf8(user.words().join(&b' ')).expect("text")
    }

    fn user(rules: &str) -> User {
        let rules = join_selectors(rules.split(' ').map(str::as_bytes)).expect("closed selectors");
        User::new(false).with(rules.iter().map(Vec::as_slice), vocabulary()).expect("good rules")
    }

    #[test]
    fn a_later_rule_takes_the_place_of_what_it_overrules() {
        for (rules, shown) in [
            ("+get +set -get", "-@all +set -get"),
            ("+config|get +config", "-@all +config"),
            ("+config +config|get", "-@all +config +config|get"),
            ("+select|0 +select|1 -select", "-@all -select"),
            ("+@read +get +@READ", "-@all +get +@read"),
            ("+get allcommands -@dangerous", "+@all -@dangerous"),
        ] {
            assert_eq!(words(&user(rules)), format!("off resetchannels {shown}"), "{rules}");
        }
    }

    #[test]
    fn passwords_are_kept_as_hashes_and_let_in_only_who_is_on() {
        let with = user("on >one");
        assert!(!words(&with).contains("one"));
        assert!(with.accepts(b"one") && !with.accepts(b"two") && !with.accepts(b""));
        assert!(
            !user("off >one").accepts(b"one") && !user("on").accepts(b"") && user("on nopass").accepts(b"x")
        );
    }

    #[test]
    fn rules_of_a_newer_version_are_kept_and_grant_nothing() {
        let rules = ["on", "~*", "resetchannels", "+@all", "-newcommand", "+newcommand|x", "+@newcategory"];
        let rules = rules.map(|rule| rule.as_bytes().to_vec());
        let known = User::recall(&rules, vocabulary()).expect("taken");
        assert_eq!(known.words(), rules);
        let admits = |user: &User| user.selectors().any(|selector| selector.admits_command("get", None));
        assert!(admits(&known));
        let rules = ["+@all", "-@newcategory"].map(|rule| rule.as_bytes().to_vec());
        assert!(!admits(&User::recall(&rules, vocabulary()).expect("taken")), "nobody knows what was taken");
    }

    proptest! {
        /// Whatever rules are taken, those that are shown make the same user.
        #[test]
        fn shown_rules_make_the_same_user(rules in prop::collection::vec(prop::sample::select(RULES), 0..12)) {
            let mut user = User::new(false);
            for rule in rules {
                user = user.with([rule.as_bytes()], vocabulary()).unwrap_or(user);
            }
            let again = User::recall(&user.words(), vocabulary()).expect("taken");
            prop_assert_eq!(user.words(), again.words());
            for (name, first) in [("get", None), ("set", None), ("config|get", None), ("config|set", None), ("select", Some(&b"0"[..])), ("select", Some(b"1"))] {
                let admits = |user: &User| -> Vec<bool> {
                    user.selectors().map(|selector| selector.admits_command(name, first)).collect()
                };
                prop_assert_eq!(admits(&user), admits(&again), "{}", name);
            }
        }
    }

    const RULES: &[&str] = &[
        "on",
        "off",
        "nopass",
        ">a",
        "<a",
        "resetpass",
        "reset",
        "~*",
        "~a*",
        "%R~a*",
        "%W~b",
        "%RW~*",
        "resetkeys",
        "&*",
        "&c",
        "resetchannels",
        "+@all",
        "-@all",
        "+get",
        "-get",
        "+config",
        "-config|set",
        "+config|get",
        "+select|0",
        "-select",
        "+@read",
        "-@write",
        "+@slow",
        "-@dangerous",
        "+@fast",
        "-@fast",
        "(~x* +get -@slow)",
        "(+@all -set &d)",
        "clearselectors",
    ];
}
