//! The filters of CLIENT LIST and CLIENT KILL. They are Valkey's, which include Redis's. Where both servers know a request
//! and disagree, Redis's answer holds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

use slotcast_base::time::Millis;
use slotcast_command::argument::is_word;
use slotcast_command::error::CommandError;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;

use crate::shared::client_line::{flags, shown};
use crate::shared::clients::{Client, Profile};

/// The letters that Valkey's FLAGS takes. Some stand for states that no connection has here.
const FLAG_LETTERS: &[u8] = b"ABEIMNOPRSTUbcdeirtux";
/// `r` stands for CLIENT CAPA REDIRECT.
const CAPABILITY_LETTERS: &[u8] = b"r";
const NEGATION: &str = "NOT-";

/// The command that a filter belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    List,
    Kill,
}

/// Selects the connections that meet all of its conditions.
pub struct Filter<'a> {
    /// By the option's name in capitals, so a repeated option replaces the earlier one.
    conditions: BTreeMap<String, Condition<'a>>,
    skips_caller: bool,
}

impl<'a> Filter<'a> {
    /// For `CLIENT KILL ip:port`.
    pub fn of_address(address: &'a [u8]) -> Self {
        Self { conditions: [("ADDR".to_owned(), Condition::Address(address))].into(), skips_caller: false }
    }

    /// Reads the words behind the subcommand, for a node with so many `databases`.
    pub fn parse(mut words: Args<'a>, purpose: Purpose, databases: u32) -> Result<Self, CommandError> {
        let mut filter = Self { conditions: BTreeMap::new(), skips_caller: purpose == Purpose::Kill };
        while let Some(option) = words.get(0) {
            let option = String::from_utf8_lossy(option).to_ascii_uppercase();
            let value = words.get(1).ok_or(CommandError::SYNTAX)?;
            let mut value_count = 1;
            match option.as_str() {
                "SKIPME" if is_word(value, "yes") => filter.skips_caller = true,
                "SKIPME" if is_word(value, "no") => filter.skips_caller = false,
                "ID" | "NOT-ID" => value_count = filter.read_ids(option, words.from(1), purpose)?,
                _ => {
                    let condition = Condition::parse(&option, value, databases)?;
                    filter.conditions.insert(option, condition);
                }
            }
            words = words.from(1 + value_count);
        }
        Ok(filter)
    }

    /// Takes the numbers that `words` begin with, and returns their count.
    fn read_ids(&mut self, option: String, words: Args<'_>, purpose: Purpose) -> Result<usize, CommandError> {
        let given: Vec<i64> = words.iter().map_while(parse_i64).collect();
        if option == "ID" && purpose == Purpose::List {
            // A single word behind the numbers cannot be another filter.
            if given.is_empty() || words.len() == given.len() + 1 {
                return Err(CommandError::text("ERR Invalid client ID"));
            }
        } else if given.is_empty() || given.iter().any(|id| *id < 1) {
            return Err(CommandError::text("ERR client-id should be greater than 0"));
        }
        // Valkey adds repeated lists up, but Redis's KILL closes only the last ID.
        let replaces = option == "ID" && purpose == Purpose::Kill;
        let mut ids = match self.conditions.remove(&option) {
            Some(Condition::Ids(earlier)) if !replaces => earlier,
            _ => BTreeSet::new(),
        };
        ids.extend(&given);
        self.conditions.insert(option, Condition::Ids(ids));
        Ok(given.len())
    }

    /// The names behind USER and NOT-USER.
    pub fn users(&self) -> impl Iterator<Item = &'a [u8]> {
        self.conditions.values().filter_map(|condition| match condition {
            Condition::User(name) => Some(*name),
            _ => None,
        })
    }

    /// Whether it selects a connection, in a request from the connection with the id `caller`.
    pub fn admits(&self, client: &Client, caller: u64, now: Millis) -> bool {
        if self.skips_caller && client.id == caller {
            return false;
        }
        let profile = client.profile.lock();
        self.conditions
            .iter()
            .all(|(option, condition)| condition.holds(client, &profile, now) != option.starts_with(NEGATION))
    }
}

enum Condition<'a> {
    Ids(BTreeSet<i64>),
    Type(ClientType),
    Address(&'a [u8]),
    LocalAddress(&'a [u8]),
    Ip(&'a [u8]),
    User(&'a [u8]),
    Name(&'a [u8]),
    LibraryName(&'a [u8]),
    LibraryVersion(&'a [u8]),
    Database(u32),
    /// The connection has all of these letters.
    Flags(BTreeSet<u8>),
    Capabilities(BTreeSet<u8>),
    /// At least so many seconds.
    Age(u64),
    Idle(u64),
}

impl<'a> Condition<'a> {
    fn parse(option: &str, value: &'a [u8], databases: u32) -> Result<Self, CommandError> {
        Ok(match option {
            "TYPE" | "NOT-TYPE" => Self::Type(ClientType::parse(value)?),
            "ADDR" | "NOT-ADDR" => Self::Address(value),
            "LADDR" | "NOT-LADDR" => Self::LocalAddress(value),
            "IP" | "NOT-IP" => Self::Ip(value),
            "USER" | "NOT-USER" => Self::User(value),
            "NAME" | "NOT-NAME" => Self::Name(value),
            "LIB-NAME" | "NOT-LIB-NAME" => Self::LibraryName(value),
            "LIB-VER" | "NOT-LIB-VER" => Self::LibraryVersion(value),
            "DB" | "NOT-DB" => Self::Database(database(option, value, databases)?),
            "FLAGS" | "NOT-FLAGS" => Self::Flags(letters(option, value, FLAG_LETTERS)?),
            "CAPA" | "NOT-CAPA" => Self::Capabilities(letters(option, value, CAPABILITY_LETTERS)?),
            "MAXAGE" => Self::Age(seconds("maxage", value)?),
            "IDLE" => Self::Idle(seconds("idle", value)?),
            _ => return Err(CommandError::SYNTAX),
        })
    }

    fn holds(&self, client: &Client, profile: &Profile, now: Millis) -> bool {
        // A label that was never set equals nothing, not even the empty string.
        let is_label = |label: &str, wanted: &[u8]| !label.is_empty() && label.as_bytes() == wanted;
        let seconds_since = |moment: Millis| now.saturating_sub(moment) / 1000;
        match self {
            Self::Ids(ids) => ids.contains(&(client.id as i64)),
            Self::Type(wanted) => ClientType::of(profile) == *wanted,
            Self::Address(address) => shown(profile, client.addr).as_bytes() == *address,
            Self::LocalAddress(address) => shown(profile, client.local_addr).as_bytes() == *address,
            Self::Ip(ip) => profile.unix_socket.is_none() && client.addr.ip().to_string().as_bytes() == *ip,
            Self::User(name) => profile.user == String::from_utf8_lossy(name),
            Self::Name(name) => is_label(&profile.name, name),
            Self::LibraryName(name) => is_label(&profile.lib_name, name),
            Self::LibraryVersion(version) => is_label(&profile.lib_version, version),
            Self::Database(number) => profile.database == *number,
            Self::Flags(letters) => letters.is_subset(&flags(profile).bytes().collect()),
            Self::Capabilities(letters) => letters.is_empty() || profile.follows_redirects,
            Self::Age(seconds) => seconds_since(client.since) >= *seconds,
            Self::Idle(seconds) => seconds_since(client.last_active.load(Relaxed)) >= *seconds,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ClientType {
    Normal,
    Subscriber,
    /// No connection has this type, since replication uses the node bus.
    Replication,
}

impl ClientType {
    fn of(profile: &Profile) -> Self {
        if profile.is_subscriber() { Self::Subscriber } else { Self::Normal }
    }

    fn parse(name: &[u8]) -> Result<Self, CommandError> {
        match name.to_ascii_lowercase().as_slice() {
            b"normal" => Ok(Self::Normal),
            b"pubsub" => Ok(Self::Subscriber),
            b"master" | b"primary" | b"replica" | b"slave" => Ok(Self::Replication),
            _ => Err(CommandError(
                format!("ERR Unknown client type '{}'", String::from_utf8_lossy(name)).into(),
            )),
        }
    }
}

fn integer(option: &str, value: &[u8]) -> Result<i64, CommandError> {
    parse_i64(value)
        .ok_or_else(|| CommandError(format!("ERR {option} is not an integer or out of range").into()))
}

fn seconds(option: &str, value: &[u8]) -> Result<u64, CommandError> {
    match integer(option, value)? {
        seconds @ 1.. => Ok(seconds.unsigned_abs()),
        _ => Err(CommandError(format!("ERR {option} should be greater than 0").into())),
    }
}

fn database(option: &str, value: &[u8], databases: u32) -> Result<u32, CommandError> {
    let last = databases.saturating_sub(1);
    match u32::try_from(integer(option, value)?) {
        Ok(number) if number <= last => Ok(number),
        _ => Err(CommandError(format!("ERR {option} number should be between 0 and {last}").into())),
    }
}

fn letters(option: &str, value: &[u8], known: &[u8]) -> Result<BTreeSet<u8>, CommandError> {
    if value.iter().all(|letter| known.contains(letter)) {
        return Ok(known.iter().copied().filter(|letter| value.contains(letter)).collect());
    }
    let subject = option.trim_start_matches(NEGATION).to_ascii_lowercase();
    let filter = if option.starts_with(NEGATION) { option } else { "provided" };
    let value = String::from_utf8_lossy(value);
    Err(CommandError(format!("ERR Unknown {subject} found in the {filter} filter: {value}").into()))
}
