//! One set of rights: commands, the keys they may touch, the channels they may use. A user has one, and may have further
//! ones beside it; a request must be allowed by one of them as a whole.

use slotcast_base::glob;
use slotcast_command::access::permit;
use slotcast_command::access::rights::{Access, Rights};

use crate::users::commands::{Allowed, CommandRules};
use crate::users::rule::RuleError;
use crate::users::vocabulary::Vocabulary;

/// See the module's documentation.
#[derive(Clone, Debug, Default)]
pub struct Selector {
    /// Which keys; `None`: all.
    keys: Patterns<KeyPattern>,
    channels: Patterns<Box<[u8]>>,
    commands: CommandRules,
    allowed: Allowed,
}

/// Patterns, or all there is.
#[derive(Clone, Debug)]
enum Patterns<T> {
    All,
    These(Vec<T>),
}

impl<T> Default for Patterns<T> {
    fn default() -> Self {
        Self::These(Vec::new())
    }
}

#[derive(Clone, Debug)]
struct KeyPattern {
    access: Access,
    pattern: Box<[u8]>,
}

impl Selector {
    /// Rights that a user begins with (`acl-pubsub-default`).
    pub fn new(all_channels: bool) -> Self {
        let channels = if all_channels { Patterns::All } else { Patterns::default() };
        Self { channels, ..Self::default() }
    }

    /// Takes a rule, in any case. What it says of commands holds from [`Selector::work_out`] on.
    pub fn take(&mut self, rule: &[u8], vocabulary: &Vocabulary) -> Result<(), RuleError> {
        match (rule.to_ascii_lowercase().as_slice(), rule) {
            (b"allkeys" | b"~*", _) => self.keys = Patterns::All,
            (b"resetkeys", _) => self.keys = Patterns::default(),
            (b"allchannels" | b"&*", _) => self.channels = Patterns::All,
            (b"resetchannels", _) => self.channels = Patterns::default(),
            (b"allcommands" | b"+@all", _) => self.commands.reset(true),
            (b"nocommands" | b"-@all", _) => self.commands.reset(false),
            // Valkey writes it for every user.
            (b"alldbs", _) => {}
            (b"resetdbs" | [b'd', b'b', b'=', ..], _) => return Err(RuleError::Databases),
            (_, [b'~', pattern @ ..]) => self.add_key(Access::BOTH, pattern)?,
            (_, [b'%', rest @ ..]) => {
                let (access, pattern) = accesses(rest)?;
                self.add_key(access, pattern)?;
            }
            (_, [b'&', pattern @ ..]) => {
                let Patterns::These(channels) = &mut self.channels else {
                    return Err(RuleError::ChannelsBehindAll);
                };
                let pattern = without_blanks(pattern)?;
                if !channels.contains(&pattern) {
                    channels.push(pattern);
                }
            }
            (_, [sign @ (b'+' | b'-'), target @ ..]) => {
                let target = std::str::from_utf8(target).map_err(|_| RuleError::Unknown)?;
                self.commands.push(*sign == b'+', target, vocabulary)?;
            }
            _ => return Err(RuleError::Syntax),
        }
        Ok(())
    }

    /// The same for a rule that was taken once, perhaps by a newer version.
    pub fn take_again(&mut self, rule: &[u8], vocabulary: &Vocabulary) -> Result<(), RuleError> {
        match rule {
            [sign @ (b'+' | b'-'), target @ ..] => {
                self.commands.put(*sign == b'+', String::from_utf8_lossy(target).to_ascii_lowercase());
                Ok(())
            }
            _ => self.take(rule, vocabulary),
        }
    }

    /// Works out which commands its rules come to.
    pub fn work_out(&mut self, vocabulary: &Vocabulary) {
        self.allowed = self.commands.allowed(vocabulary);
    }

    /// The same access to a pattern given twice adds up.
    fn add_key(&mut self, access: Access, pattern: &[u8]) -> Result<(), RuleError> {
        let Patterns::These(keys) = &mut self.keys else { return Err(RuleError::KeysBehindAll) };
        let pattern = without_blanks(pattern)?;
        match keys.iter_mut().find(|known| known.pattern == pattern) {
            Some(known) => {
                known.access.read |= access.read;
                known.access.write |= access.write;
            }
            None => keys.push(KeyPattern { access, pattern }),
        }
        Ok(())
    }

    /// Whether it allows everything there is.
    pub fn is_unlimited(&self) -> bool {
        self.allowed.all && matches!((&self.keys, &self.channels), (Patterns::All, Patterns::All))
    }

    /// Whether every key that begins so may be read.
    pub fn admits_reading_all(&self, prefix: &[u8]) -> bool {
        self.readable().any(|head| prefix.starts_with(head))
    }

    /// How keys begin of which every one may be read.
    pub fn readable(&self) -> impl Iterator<Item = &[u8]> {
        let (all, keys): (_, &[KeyPattern]) = match &self.keys {
            Patterns::All => (Some(&b""[..]), &[]),
            Patterns::These(keys) => (None, keys),
        };
        let heads = keys.iter().filter(|known| known.access.read);
        let heads = heads.filter_map(|known| known.pattern.strip_suffix(b"*"));
        all.into_iter().chain(heads.filter(|head| !head.iter().any(|byte| b"*?[\\".contains(byte))))
    }

    /// Appends its line of a [permit].
    pub fn put_permit(&self, out: &mut Vec<u8>) {
        let rules = [self.key_words(), self.channel_words(), self.allowed.first_word_rules()].concat();
        permit::put_selector(&rules, |name| self.allowed.admits(name, None), out);
    }

    /// `~a* %R~b*`
    pub fn key_words(&self) -> Vec<Vec<u8>> {
        let word = |KeyPattern { access, pattern }: &KeyPattern| {
            let sign = match (access.read, access.write) {
                (true, false) => &b"%R~"[..],
                (false, true) => b"%W~",
                _ => b"~",
            };
            [sign, pattern].concat()
        };
        match &self.keys {
            Patterns::All => vec![b"~*".to_vec()],
            // `%R~* %W~*` is shown as `~*`, which no pattern may follow.
            Patterns::These(keys) if keys.iter().any(|key| word(key) == b"~*") => vec![b"~*".to_vec()],
            Patterns::These(keys) => keys.iter().map(word).collect(),
        }
    }

    /// `&a* &b*`
    pub fn channel_words(&self) -> Vec<Vec<u8>> {
        match &self.channels {
            Patterns::All => vec![b"&*".to_vec()],
            Patterns::These(known) => known.iter().map(|pattern| [b"&", &**pattern].concat()).collect(),
        }
    }

    /// `-@all +get`
    pub fn command_words(&self) -> Vec<Vec<u8>> {
        self.commands.words().map(String::into_bytes).collect()
    }

    /// The rules that make it, as ACL LIST shows them.
    pub fn words(&self) -> Vec<Vec<u8>> {
        let mut words = self.key_words();
        if matches!(self.channels, Patterns::These(_)) {
            words.push(b"resetchannels".to_vec());
        }
        words.extend(self.channel_words());
        words.extend(self.command_words());
        words
    }
}

impl Rights for &Selector {
    fn admits_command(&self, name: &str, first: Option<&[u8]>) -> bool {
        self.allowed.admits(name, first)
    }

    fn admits_key(&self, key: &[u8], access: Access) -> bool {
        match &self.keys {
            Patterns::All => true,
            Patterns::These(keys) => {
                keys.iter().any(|known| known.access.includes(access) && glob::matches(&known.pattern, key))
            }
        }
    }

    fn reads_all(&self) -> bool {
        self.admits_reading_all(b"")
    }

    fn admits_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        match &self.channels {
            Patterns::All => true,
            Patterns::These(known) if is_pattern => known.iter().any(|pattern| **pattern == *channel),
            Patterns::These(known) => known.iter().any(|pattern| glob::matches(pattern, channel)),
        }
    }
}

/// What stands between `%` and the pattern: `R`, `W` or both.
fn accesses(rest: &[u8]) -> Result<(Access, &[u8]), RuleError> {
    let end = rest.iter().position(|byte| *byte == b'~').unwrap_or(rest.len());
    let mut access = Access::default();
    for letter in &rest[..end] {
        let flag = match letter.to_ascii_uppercase() {
            b'R' => &mut access.read,
            b'W' => &mut access.write,
            _ => return Err(RuleError::Syntax),
        };
        if std::mem::replace(flag, true) {
            return Err(RuleError::Syntax);
        }
    }
    if access == Access::default() {
        return Err(RuleError::Syntax);
    }
    Ok((access, rest.get(end + 1..).unwrap_or_default()))
}

/// Rules stand apart by blanks where they are kept.
fn without_blanks(pattern: &[u8]) -> Result<Box<[u8]>, RuleError> {
    let blank = |byte: &u8| byte.is_ascii_whitespace() || matches!(byte, 0 | 0x0b);
    if pattern.iter().any(blank) { Err(RuleError::Syntax) } else { Ok(pattern.into()) }
}
