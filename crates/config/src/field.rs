//! What kind of value a directive takes: how it is read, checked, printed and explained. Each variant carries the
//! way to its typed field, so a row of the table needs nothing else.
//!
//! The reasons given for a bad value are Redis 7's words, because clients' tests compare them.

use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use slotcast_base::platform;
use slotcast_net::tls::ClientAuth;

use crate::network::{self, Bind, EndpointType, PortMapping};
use crate::notify::NotifyEvents;
use crate::renames::Renames;
use crate::setting::{
    Address, Choice, DebugAccess, Durability, EvictionPolicy, FillAck, Fsync, LogLevel, NotifyScope,
    OutputLimit, OutputLimits, Portion, PubsubDefault, SavePoint, Supervisor,
};
use crate::shutdown::OnSignal;

/// The way to a field of type `T` in the settings `S`.
pub type Lens<S, T> = fn(&mut S) -> &mut T;

/// The kind of a directive's value, and where it is kept. Ranges are inclusive.
#[allow(missing_docs)] // each variant is its type and, where bounded, its range
pub enum Field<S> {
    YesNo(Lens<S, bool>),
    Port(Lens<S, u16>),
    Count(Lens<S, usize>, usize, usize),
    Number(Lens<S, u32>, u32, u32),
    /// A memory size in bytes.
    Bytes(Lens<S, u64>, u64, u64),
    /// A memory size in bytes, or a percentage of `maxmemory`.
    Portion(Lens<S, Portion>),
    /// A memory size in bytes, or a percentage of the container's or the machine's memory, which is kept as bytes.
    Memory(Lens<S, u64>),
    /// A memory size up to this, or `auto`.
    BytesOrAuto(Lens<S, Option<u64>>, u64),
    Seconds(Lens<S, Duration>, u64, u64),
    Millis(Lens<S, Duration>, u64, u64),
    /// Microseconds; -1 is for ever.
    Micros(Lens<S, Duration>),
    Text(Lens<S, String>),
    LogLevel(Lens<S, LogLevel>),
    Policy(Lens<S, EvictionPolicy>),
    Durability(Lens<S, Durability>),
    FillAck(Lens<S, FillAck>),
    Fsync(Lens<S, Fsync>),
    Events(Lens<S, NotifyEvents>),
    Scope(Lens<S, NotifyScope>),
    DebugAccess(Lens<S, DebugAccess>),
    PubsubDefault(Lens<S, PubsubDefault>),
    ClientAuth(Lens<S, ClientAuth>),
    Binds(Lens<S, Vec<Bind>>),
    Addresses(Lens<S, Vec<Address>>),
    Hostname(Lens<S, String>),
    Endpoint(Lens<S, EndpointType>),
    PortMappings(Lens<S, Vec<PortMapping>>),
    /// A line each; never shown, as passwords may be in them.
    Users(Lens<S, Vec<Vec<String>>>),
    /// A line each; never shown, as a new name is a kind of password.
    Renames(Lens<S, Renames>),
    /// A file's permissions, in octal digits.
    Mode(Lens<S, u32>),
    Supervisor(Lens<S, Supervisor>),
    OutputLimits(Lens<S, OutputLimits>),
    /// Seconds and changes in turn.
    SavePoints(Lens<S, Vec<SavePoint>>),
    OnSignal(Lens<S, OnSignal>),
    /// One secret, or two while it is being changed. Never printed.
    Secrets(Lens<S, Vec<String>>),
}

impl<S> Field<S> {
    /// Does the directive take several words?
    pub fn many(&self) -> bool {
        matches!(
            self,
            Field::Binds(_)
                | Field::Users(_)
                | Field::Renames(_)
                | Field::Addresses(_)
                | Field::PortMappings(_)
                | Field::OutputLimits(_)
                | Field::SavePoints(_)
                | Field::OnSignal(_)
                | Field::Secrets(_)
        )
    }

    /// Reads `words` into the field. `Err` is the reason, in Redis's words where Redis has them.
    pub fn read(&self, settings: &mut S, words: &[&str]) -> Result<(), String> {
        if let Field::OutputLimits(lens) = self {
            return read_output_limits(lens(settings), words);
        }
        let word = match *words {
            [word] => word,
            _ if self.many() => "",
            _ => return Err("wrong number of arguments".to_owned()),
        };
        match *self {
            Field::YesNo(lens) => *lens(settings) = yes_no(word)?,
            Field::Port(lens) => *lens(settings) = in_range(integer(word)?, 0, u16::MAX.into())?,
            Field::Count(lens, from, to) => {
                *lens(settings) = in_range(integer(word)?, from as u64, to as u64)?;
            }
            Field::Number(lens, from, to) => {
                *lens(settings) = in_range(integer(word)?, from.into(), to.into())?;
            }
            Field::Bytes(lens, from, to) => *lens(settings) = in_range(bytes(word)?.into(), from, to)?,
            Field::Portion(lens) => *lens(settings) = portion(word)?,
            Field::Memory(lens) => *lens(settings) = memory(word, platform::memory_limit)?,
            Field::BytesOrAuto(lens, to) => *lens(settings) = bytes_or_auto(word, to)?,
            Field::Seconds(lens, from, to) => {
                *lens(settings) = Duration::from_secs(in_range(integer(word)?, from, to)?);
            }
            Field::Millis(lens, from, to) => {
                *lens(settings) = Duration::from_millis(in_range(integer(word)?, from, to)?);
            }
            Field::Micros(lens) => {
                *lens(settings) = match integer(word)? {
                    -1 => Duration::MAX,
                    micros => Duration::from_micros(in_range(micros, 0, i64::MAX as u64)?),
                }
            }
            Field::Text(lens) => word.clone_into(lens(settings)),
            Field::LogLevel(lens) => *lens(settings) = choice(word)?,
            Field::Policy(lens) => *lens(settings) = choice(word)?,
            Field::Durability(lens) => *lens(settings) = choice(word)?,
            Field::FillAck(lens) => *lens(settings) = choice(word)?,
            Field::Fsync(lens) => *lens(settings) = choice(word)?,
            Field::Scope(lens) => *lens(settings) = choice(word)?,
            Field::DebugAccess(lens) => *lens(settings) = choice(word)?,
            Field::PubsubDefault(lens) => *lens(settings) = choice(word)?,
            Field::ClientAuth(lens) => *lens(settings) = choice(word)?,
            Field::Events(lens) => {
                *lens(settings) = NotifyEvents::parse(word)
                    .map_err(|_| "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.".to_owned())?;
            }
            Field::Binds(lens) => *lens(settings) = list(words, "neither an IP address nor a host name")?,
            Field::Hostname(lens) => *lens(settings) = network::hostname(word)?,
            Field::Endpoint(lens) => *lens(settings) = choice(word)?,
            Field::PortMappings(lens) => *lens(settings) = list(words, "not a port:port")?,
            Field::Addresses(lens) => *lens(settings) = list(words, "not a host:port")?,
            Field::Secrets(lens) => *lens(settings) = secrets(words)?,
            Field::Users(lens) if words != [""] => {
                lens(settings).push(words.iter().map(|word| (*word).into()).collect())
            }
            Field::Users(_) => {}
            Field::Renames(lens) => rename(lens(settings), words)?,
            Field::Mode(lens) => *lens(settings) = mode(word)?,
            Field::Supervisor(lens) => *lens(settings) = choice(word)?,
            Field::SavePoints(lens) => *lens(settings) = save_points(words)?,
            Field::OnSignal(lens) => *lens(settings) = OnSignal::read(words)?,
            Field::OutputLimits(_) => {}
        }
        Ok(())
    }

    /// The value as CONFIG GET prints it. (Takes `&mut` because a lens does; changes nothing.)
    pub fn print(&self, settings: &mut S) -> String {
        match *self {
            Field::YesNo(lens) => if *lens(settings) { "yes" } else { "no" }.to_owned(),
            Field::Port(lens) => lens(settings).to_string(),
            Field::Count(lens, ..) => lens(settings).to_string(),
            Field::Number(lens, ..) => lens(settings).to_string(),
            Field::Bytes(lens, ..) => lens(settings).to_string(),
            Field::Portion(lens) => lens(settings).to_string(),
            Field::Memory(lens) => lens(settings).to_string(),
            Field::BytesOrAuto(lens, _) => {
                lens(settings).map_or("auto".to_owned(), |bytes| bytes.to_string())
            }
            Field::Seconds(lens, ..) => lens(settings).as_secs().to_string(),
            Field::Millis(lens, ..) => lens(settings).as_millis().to_string(),
            Field::Micros(lens) => match *lens(settings) {
                Duration::MAX => "-1".to_owned(),
                time => time.as_micros().to_string(),
            },
            Field::Text(lens) => lens(settings).clone(),
            Field::LogLevel(lens) => lens(settings).word().to_owned(),
            Field::Policy(lens) => lens(settings).word().to_owned(),
            Field::Durability(lens) => lens(settings).word().to_owned(),
            Field::FillAck(lens) => lens(settings).word().to_owned(),
            Field::Fsync(lens) => lens(settings).word().to_owned(),
            Field::Scope(lens) => lens(settings).word().to_owned(),
            Field::DebugAccess(lens) => lens(settings).word().to_owned(),
            Field::PubsubDefault(lens) => lens(settings).word().to_owned(),
            Field::ClientAuth(lens) => lens(settings).word().to_owned(),
            Field::Events(lens) => lens(settings).letters(),
            Field::Binds(lens) => joined(lens(settings)),
            Field::Addresses(lens) => joined(lens(settings)),
            Field::Users(_) | Field::Renames(_) => String::new(),
            Field::Mode(lens) => format!("{:o}", lens(settings)),
            Field::Supervisor(lens) => lens(settings).word().to_owned(),
            Field::Hostname(lens) => lens(settings).clone(),
            Field::Endpoint(lens) => lens(settings).word().to_owned(),
            Field::PortMappings(lens) => joined(lens(settings)),
            Field::OutputLimits(lens) => print_output_limits(lens(settings)),
            Field::SavePoints(lens) => {
                let point = |point: &SavePoint| format!("{} {}", point.seconds, point.changes);
                lens(settings).iter().map(point).collect::<Vec<_>>().join(" ")
            }
            Field::OnSignal(lens) => lens(settings).words.clone(),
            Field::Secrets(lens) if lens(settings).is_empty() => String::new(),
            Field::Secrets(_) => "(hidden)".to_owned(),
        }
    }

    /// The number that a word is here, and the field's range, whether it is in that or not.
    pub fn number(&self, word: &str) -> Option<(u64, u64, u64)> {
        let plain = word.parse().ok();
        match *self {
            Field::Count(_, from, to) => Some((plain?, from as u64, to as u64)),
            Field::Number(_, from, to) => Some((plain?, from.into(), to.into())),
            Field::Millis(_, from, to) => Some((plain?, from, to)),
            Field::Bytes(_, from, to) => Some((bytes(word).ok()?, from, to)),
            _ => None,
        }
    }

    /// What may stand after the directive, for the help and for error messages.
    pub fn expects(&self) -> String {
        match *self {
            Field::YesNo(_) => "yes or no".to_owned(),
            Field::Port(_) => "a port, 0 to 65535".to_owned(),
            Field::Count(_, from, to) => range("a number", from as u64, to as u64),
            Field::Number(_, from, to) => range("a number", from.into(), to.into()),
            Field::Bytes(_, from, to) => range("a size such as 1gb, 64mb or 100k", from, to),
            Field::Portion(_) => "a size such as 1gb, or a part of maxmemory such as 5%".to_owned(),
            Field::Memory(_) => {
                "a size such as 1gb, 64mb or 100k, or a part of all memory such as 75%".to_owned()
            }
            Field::BytesOrAuto(..) => "a size such as 1gb, 64mb or 100k, or auto".to_owned(),
            Field::Seconds(_, from, to) => range("a number of seconds", from, to),
            Field::Millis(_, from, to) => range("a number of milliseconds", from, to),
            Field::Micros(_) => "a number of microseconds, or -1".to_owned(),
            Field::Text(_) => "one word, or a text in quotes".to_owned(),
            Field::LogLevel(_) => words_of::<LogLevel>(),
            Field::Policy(_) => words_of::<EvictionPolicy>(),
            Field::Durability(_) => words_of::<Durability>(),
            Field::FillAck(_) => words_of::<FillAck>(),
            Field::Fsync(_) => words_of::<Fsync>(),
            Field::Scope(_) => words_of::<NotifyScope>(),
            Field::DebugAccess(_) => words_of::<DebugAccess>(),
            Field::PubsubDefault(_) => words_of::<PubsubDefault>(),
            Field::ClientAuth(_) => words_of::<ClientAuth>(),
            Field::Events(_) => "letters of Ag$lshzxeKEtmdn".to_owned(),
            Field::Binds(_) => {
                "IP addresses or host names, * for all, - in front of one that may be missing".to_owned()
            }
            Field::Addresses(_) => "addresses host:port".to_owned(),
            Field::Hostname(_) => "a host name".to_owned(),
            Field::Endpoint(_) => words_of::<EndpointType>(),
            Field::PortMappings(_) => "pairs of ports, published:own".to_owned(),
            Field::Users(_) => "a name and rules, as ACL SETUSER takes them".to_owned(),
            Field::Renames(_) => "a command and its new name, or nothing in quotes for none".to_owned(),
            Field::Mode(_) => "permissions in octal digits, such as 770".to_owned(),
            Field::Supervisor(_) => words_of::<Supervisor>(),
            Field::OutputLimits(_) => {
                "class hard-limit soft-limit soft-seconds, for classes normal, replica, pubsub".to_owned()
            }
            Field::SavePoints(_) => "seconds and changes, or nothing in quotes".to_owned(),
            Field::OnSignal(_) => "default, or some of save, nosave, now and force".to_owned(),
            Field::Secrets(_) => "a secret and, while it is being changed, the one before".to_owned(),
        }
    }
}

fn range(what: &str, from: u64, to: u64) -> String {
    match (from, to) {
        (0, to) if to >= i32::MAX as u64 => what.to_owned(),
        (from, to) if to >= i32::MAX as u64 => format!("{what}, at least {from}"),
        (from, to) => format!("{what}, {from} to {to}"),
    }
}

fn words_of<T: Choice>() -> String {
    let words: Vec<&str> = T::ALL.iter().map(|(word, _)| *word).collect();
    format!("one of {}", words.join(", "))
}

fn yes_no(word: &str) -> Result<bool, String> {
    match word.to_ascii_lowercase().as_str() {
        "yes" => Ok(true),
        "no" => Ok(false),
        _ => Err("argument must be 'yes' or 'no'".to_owned()),
    }
}

fn integer(word: &str) -> Result<i128, String> {
    let digits = word.strip_prefix('-').unwrap_or(word);
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err("argument couldn't be parsed into an integer".to_owned());
    }
    word.parse().map_err(|_| "argument couldn't be parsed into an integer".to_owned())
}

fn in_range<T: TryFrom<i128>>(number: i128, from: u64, to: u64) -> Result<T, String> {
    let fits = (i128::from(from)..=i128::from(to)).contains(&number);
    let number = if fits { T::try_from(number).ok() } else { None };
    number.ok_or_else(|| format!("argument must be between {from} and {to} inclusive"))
}

/// A memory size: `k`, `m`, `g` are powers of 1000, `kb`, `mb`, `gb` powers of 1024, in either case.
fn bytes(word: &str) -> Result<u64, String> {
    let split = word.find(|c: char| !c.is_ascii_digit()).unwrap_or(word.len());
    let (digits, unit) = word.split_at(split);
    let unit: u64 = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" => 1000,
        "kb" => 1 << 10,
        "m" => 1000 * 1000,
        "mb" => 1 << 20,
        "g" => 1000 * 1000 * 1000,
        "gb" => 1 << 30,
        _ => 0,
    };
    let size = digits.parse::<u64>().ok().filter(|_| unit > 0).and_then(|count| count.checked_mul(unit));
    size.ok_or_else(|| "argument must be a memory value".to_owned())
}

fn bytes_or_auto(word: &str, most: u64) -> Result<Option<u64>, String> {
    (!word.eq_ignore_ascii_case("auto")).then(|| in_range(bytes(word)?.into(), 0, most)).transpose()
}

/// A size, or a percentage of what `whole` gives.
fn memory(word: &str, whole: fn() -> Option<u64>) -> Result<u64, String> {
    if !word.ends_with('%') {
        return bytes(word);
    }
    match portion(word)? {
        Portion::Bytes(bytes) => Ok(bytes),
        Portion::Percent(percent) => whole()
            .map(|whole| whole / 100 * u64::from(percent))
            .ok_or_else(|| "this system does not say how much memory it has: give a size".to_owned()),
    }
}

fn portion(word: &str) -> Result<Portion, String> {
    let Some(percent) = word.strip_suffix('%') else {
        return bytes(word)
            .map(Portion::Bytes)
            .map_err(|_| "argument must be a memory or percent value".to_owned());
    };
    match percent.parse::<u64>() {
        Ok(0) => Ok(Portion::Bytes(0)),
        Ok(percent @ 1..=100) => Ok(Portion::Percent(percent as u8)),
        Ok(_) => Err("percentage argument must be less or equal to 100".to_owned()),
        Err(_) => Err("argument must be a memory or percent value".to_owned()),
    }
}

fn mode(word: &str) -> Result<u32, String> {
    let mode = u32::from_str_radix(word, 8).ok().filter(|mode| *mode <= 0o777);
    mode.ok_or_else(|| "argument must be between 0 and 777 inclusive".to_owned())
}

/// A single empty word is none.
fn rename(renames: &mut Renames, words: &[&str]) -> Result<(), String> {
    match words {
        [""] => Ok(()),
        [old, new] => Ok(renames.rename(old, new)?),
        _ => Err("wrong number of arguments".to_owned()),
    }
}

fn choice<T: Choice>(word: &str) -> Result<T, String> {
    let found = T::ALL.iter().find(|(name, _)| name.eq_ignore_ascii_case(word));
    found.map(|(_, value)| *value).ok_or_else(|| {
        let words: Vec<&str> = T::ALL.iter().map(|(name, _)| *name).collect();
        format!("argument(s) must be one of the following: {}", words.join(", "))
    })
}

/// An empty word is an empty list (`cluster-seeds ""`).
fn list<T: FromStr>(words: &[&str], reason: &str) -> Result<Vec<T>, String> {
    let words = words.iter().filter(|word| !word.is_empty());
    words.map(|word| word.parse().map_err(|_| format!("'{word}' is {reason}"))).collect()
}

/// A single empty word is none.
fn secrets(words: &[&str]) -> Result<Vec<String>, String> {
    match words {
        [""] => Ok(Vec::new()),
        [_] | [_, _] => Ok(words.iter().map(|word| (*word).to_owned()).collect()),
        _ => Err("wrong number of arguments".to_owned()),
    }
}

fn joined<T: Display>(list: &[T]) -> String {
    list.iter().map(T::to_string).collect::<Vec<_>>().join(" ")
}

/// Changes the classes that are named and leaves the others.
fn read_output_limits(limits: &mut OutputLimits, words: &[&str]) -> Result<(), String> {
    if words.is_empty() || !words.len().is_multiple_of(4) {
        return Err("Wrong number of arguments in buffer limit configuration.".to_owned());
    }
    let mut changed = *limits;
    for &[class, hard, soft, seconds] in words.as_chunks::<4>().0 {
        let limit = match class.to_ascii_lowercase().as_str() {
            "normal" => &mut changed.normal,
            "replica" | "slave" => &mut changed.replica,
            "pubsub" => &mut changed.pubsub,
            _ => return Err("Invalid client class specified in buffer limit configuration.".to_owned()),
        };
        let wrong =
            |_| "Error in hard, soft or soft_seconds setting in buffer limit configuration.".to_owned();
        *limit = OutputLimit {
            hard: bytes(hard).map_err(wrong)?,
            soft: bytes(soft).map_err(wrong)?,
            soft_time: Duration::from_secs(seconds.parse::<u32>().map_err(|e| wrong(e.to_string()))?.into()),
        };
    }
    *limits = changed;
    Ok(())
}

/// Nothing in quotes is none.
fn save_points(words: &[&str]) -> Result<Vec<SavePoint>, String> {
    let words = if let [""] = words { &[] } else { words };
    let point = |pair: &[&str]| match *pair {
        [seconds, changes] => {
            let point = SavePoint { seconds: seconds.parse().ok()?, changes: changes.parse().ok()? };
            Some(point).filter(|point| point.seconds > 0)
        }
        _ => None,
    };
    words.chunks(2).map(point).collect::<Option<_>>().ok_or_else(|| "Invalid save parameters".to_owned())
}

fn print_output_limits(limits: &OutputLimits) -> String {
    let classes = [("normal", limits.normal), ("slave", limits.replica), ("pubsub", limits.pubsub)];
    let class = |(name, limit): &(&str, OutputLimit)| {
        format!("{name} {} {} {}", limit.hard, limit.soft, limit.soft_time.as_secs())
    };
    classes.iter().map(class).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_redis_units() {
        for (word, expected) in [
            ("0", 0),
            ("100k", 100_000),
            ("1kb", 1024),
            ("64mb", 64 << 20),
            ("2G", 2_000_000_000),
            ("1GB", 1 << 30),
        ] {
            assert_eq!(bytes(word), Ok(expected), "{word}");
        }
        for word in ["", "mb", "-1", "1tb", "1.5gb", "1 gb", "99999999999gb"] {
            assert!(bytes(word).is_err(), "{word}");
        }
    }

    #[test]
    fn numbers_keep_their_range() {
        let field: Field<u32> = Field::Number(|s| s, 1, 500);
        let mut hz = 10;
        assert_eq!(field.read(&mut hz, &["x"]), Err("argument couldn't be parsed into an integer".into()));
        assert_eq!(field.read(&mut hz, &["0"]), Err("argument must be between 1 and 500 inclusive".into()));
        assert_eq!(field.read(&mut hz, &["-1"]), Err("argument must be between 1 and 500 inclusive".into()));
        assert_eq!(field.read(&mut hz, &["1", "2"]), Err("wrong number of arguments".into()));
        assert_eq!((field.read(&mut hz, &["20"]), hz), (Ok(()), 20));
    }

    #[test]
    fn output_limits_change_by_class() {
        let mut limits = OutputLimits::default();
        let field: Field<OutputLimits> = Field::OutputLimits(|s| s);
        field.read(&mut limits, &["replica", "1kb", "512", "60", "pubsub", "1", "2", "3"]).unwrap();
        assert_eq!(field.print(&mut limits), "normal 0 0 0 slave 1024 512 60 pubsub 1 2 3");
        for bad in [&["normal"][..], &["x", "1", "1", "1"], &["normal", "1", "1", "-1"]] {
            assert!(field.read(&mut limits, bad).is_err(), "{bad:?}");
        }
        assert_eq!(field.print(&mut limits), "normal 0 0 0 slave 1024 512 60 pubsub 1 2 3");
    }

    #[test]
    fn save_points_are_pairs() {
        let mut save = Vec::new();
        let field: Field<Vec<SavePoint>> = Field::SavePoints(|s| s);
        field.read(&mut save, &["900", "1", "300", "10"]).unwrap();
        assert_eq!(field.print(&mut save), "900 1 300 10");
        for bad in [&["900"][..], &["0", "1"], &["x", "1"], &["1", "-1"], &["1", "2", "3"]] {
            assert_eq!(field.read(&mut save, bad), Err("Invalid save parameters".into()), "{bad:?}");
        }
        assert_eq!((field.read(&mut save, &[""]), field.print(&mut save)), (Ok(()), String::new()));
    }

    #[test]
    fn secrets_are_read_and_never_printed() {
        let mut secret = Vec::new();
        let field: Field<Vec<String>> = Field::Secrets(|s| s);
        assert_eq!((field.read(&mut secret, &["new", "old"]), secret.len()), (Ok(()), 2));
        assert_eq!(field.print(&mut secret), "(hidden)");
        assert!(field.read(&mut secret, &["a", "b", "c"]).is_err());
        assert_eq!((field.read(&mut secret, &[""]), field.print(&mut secret)), (Ok(()), String::new()));
    }

    #[test]
    fn lists_print_as_they_were_written() {
        let mut binds = Vec::new();
        let field: Field<Vec<Bind>> = Field::Binds(|s| s);
        field.read(&mut binds, &["127.0.0.1", "-::1", "*", "localhost"]).unwrap();
        assert_eq!(field.print(&mut binds), "127.0.0.1 -::1 * localhost");
        assert!(field.read(&mut binds, &["a:1"]).unwrap_err().contains("neither an IP address nor"));

        let mut seeds = Vec::new();
        let field: Field<Vec<Address>> = Field::Addresses(|s| s);
        field.read(&mut seeds, &["127.0.0.1:7001", "[::1]:7002", "cache-3:7003@9"]).unwrap();
        assert_eq!(field.print(&mut seeds), "127.0.0.1:7001 [::1]:7002 cache-3:7003@9");
        for bad in ["7001", "host:", ":7001", "::1:7001", "host:0", "host:1@", "host:1@0", "host:99999"] {
            assert!(field.read(&mut seeds, &[bad]).is_err(), "{bad}");
        }
    }
}
