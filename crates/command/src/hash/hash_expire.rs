//! Deadlines of a hash's fields, and the commands that set, return or remove fields along with them.
//!
//! A deadline that has passed removes the field at once.

use slotcast_base::time::Millis;
use slotcast_keyspace::event::{Class, Event, FIELDS_EXPIRED};
use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::hash::{Hash, MAX_DEADLINE};
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::argument::{Expiry, Moment, integer, is_word};
use crate::error::{CommandError, Outcome};
use crate::hash::field_list::{HEXPIRE, HGETEX, HSETEX};
use crate::keys::expire::{Conditions, rounded_seconds};
use crate::reply_limit::MAX_REPLY;
use crate::spec::{Command, Flags, KeySpec, one_key};

const UPDATED: &[KeySpec] = &[one_key("RW UPDATE")];
const READ: &[KeySpec] = &[one_key("RO ACCESS")];
const PER_FIELD: &str = "O(N) where N is the number of specified fields.";
const DATED: Event = Event::new(Class::Hash, "hexpire");
const PERSISTED: Event = Event::new(Class::Hash, "hpersist");

/// The rows of this file.
#[rustfmt::skip]
pub const ROWS: &[Command] = &[
    Command::write("hexpire", -6, hexpire).flags(Flags::FAST).keys(UPDATED).docs("hash", "9.0.0", PER_FIELD, "Sets expiry time on hash fields."),
    Command::write("hpexpire", -6, hpexpire).flags(Flags::FAST).keys(UPDATED).docs("hash", "9.0.0", PER_FIELD, "Sets expiry time on hash object."),
    Command::write("hexpireat", -6, hexpireat).flags(Flags::FAST).keys(UPDATED).docs("hash", "9.0.0", PER_FIELD, "Sets expiry time on hash fields."),
    Command::write("hpexpireat", -6, hpexpireat).flags(Flags::FAST).keys(UPDATED).docs("hash", "9.0.0", PER_FIELD, "Sets expiration time on hash field."),
    Command::write("hpersist", -5, hpersist).event(Class::Hash, "hpersist").flags(Flags::FAST).keys(UPDATED).docs("hash", "9.0.0", PER_FIELD, "Remove the existing expiration on a hash key's field(s)."),
    Command::read("httl", -5, httl).flags(Flags::FAST).keys(READ).docs("hash", "9.0.0", PER_FIELD, "Returns the remaining time to live (in seconds) of a hash key's field(s) that have an associated expiration."),
    Command::read("hpttl", -5, hpttl).flags(Flags::FAST).keys(READ).docs("hash", "9.0.0", PER_FIELD, "Returns the remaining time to live in milliseconds of a hash key's field(s) that have an associated expiration."),
    Command::read("hexpiretime", -5, hexpiretime).flags(Flags::FAST).keys(READ).docs("hash", "9.0.0", PER_FIELD, "Returns Unix timestamps in seconds since the epoch at which the given key's field(s) will expire."),
    Command::read("hpexpiretime", -5, hpexpiretime).flags(Flags::FAST).keys(READ).docs("hash", "9.0.0", PER_FIELD, "Returns the Unix timestamp in milliseconds since Unix epoch at which the given key's field(s) will expire."),
    Command::write("hsetex", -6, hsetex).event(Class::Hash, "hset").flags(Flags::DENYOOM.or(Flags::FAST)).keys(&[one_key("RW INSERT")]).docs("hash", "9.0.0", PER_FIELD, "Sets the value of one or more fields of a given hash key, and optionally sets their expiration time."),
    Command::write("hgetex", -5, hgetex).flags(Flags::FAST).keys(&[one_key("RW ACCESS UPDATE")]).docs("hash", "9.0.0", PER_FIELD, "Gets the value of one or more fields of a given hash key, and optionally sets their expiration time or time-to-live (TTL)."),
    Command::write("hgetdel", -5, hgetdel).event(Class::Hash, "hdel").flags(Flags::FAST).keys(&[one_key("RW ACCESS DELETE")]).docs("hash", "9.1.0", "O(N) where N is the number of fields to be retrieved and deleted.", "Returns the values of one or more fields and deletes them from a hash."),
];

const WRONG_NUMBER: CommandError =
    CommandError::text("ERR numfields should be greater than 0 and match the provided number of fields");

/// The fields behind their number, each with `beside` further arguments.
fn counted<'a>(args: Args<'a>, beside: usize, error: &CommandError) -> Result<Args<'a>, CommandError> {
    if args.is_empty() {
        return Err(error.clone());
    }
    let number = usize::try_from(integer(args.at(0))?).ok().filter(|number| *number > 0);
    let fields = args.from(1);
    let fits = number.and_then(|number| number.checked_mul(1 + beside)) == Some(fields.len());
    if fits { Ok(fields) } else { Err(error.clone()) }
}

/// The moment of a deadline: a passed one is one too, as long as the number is not negative.
fn deadline(moment: Moment, amount: &[u8], now: Millis, command: &str) -> Result<Millis, CommandError> {
    let amount = integer(amount)?;
    let at = moment.unix_millis(amount, now).filter(|_| amount >= 0).and_then(|at| Millis::try_from(at).ok());
    at.filter(|at| *at <= MAX_DEADLINE).ok_or_else(|| CommandError::expire_time(command))
}

/// Gives a field, which is there, a deadline, or removes it if that has passed.
fn date(hash: &mut Hash, field: &[u8], at: Millis, now: Millis) {
    if at <= now {
        hash.remove(field, now);
    } else {
        hash.date(field, Some(at));
    }
}

fn hexpire(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    set_deadlines(keys, args, reply, Moment::InSeconds, "hexpire")
}

fn hpexpire(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    set_deadlines(keys, args, reply, Moment::InMillis, "hpexpire")
}

fn hexpireat(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    set_deadlines(keys, args, reply, Moment::AtSeconds, "hexpireat")
}

fn hpexpireat(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    set_deadlines(keys, args, reply, Moment::AtMillis, "hpexpireat")
}

fn set_deadlines(
    keys: &mut Locked<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    moment: Moment,
    command: &str,
) -> Outcome {
    let parts = HEXPIRE.split(args, keys.rules).ok_or(WRONG_NUMBER)?;
    let conditions = Conditions::parse(parts.options.into_iter().flatten())?;
    let fields = counted(parts.list, 0, &WRONG_NUMBER)?;
    let now = keys.now();
    let at = deadline(moment, args.at(2), now, command)?;
    keys.events.call_changes(Some(if at <= now { FIELDS_EXPIRED } else { DATED }));
    answer_each(keys, args.at(1), fields, reply, |hash, field| {
        if hash.get(field, now).is_none() {
            return -2;
        }
        if !conditions.allow(at as i64, hash.deadline(field)) {
            return 0;
        }
        date(hash, field, at, now);
        if at <= now { 2 } else { 1 }
    })
}

fn hpersist(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let fields = named(args, &WRONG_NUMBER)?;
    let now = keys.now();
    answer_each(keys, args.at(1), fields, reply, |hash, field| {
        if hash.get(field, now).is_none() {
            return -2;
        }
        let dated = hash.deadline(field).is_some();
        hash.date(field, None);
        if dated { 1 } else { -1 }
    })
}

/// Answers with what `f` makes of each field; it has changed the hash where that is above 0.
fn answer_each(
    keys: &mut Locked<'_>,
    key: &[u8],
    fields: Args<'_>,
    reply: &mut Reply<'_>,
    f: impl Fn(&mut Hash, &[u8]) -> i64,
) -> Outcome {
    let results = keys.edit(key, |hash: &mut Hash| {
        let results: Vec<i64> = fields.iter().map(|field| f(hash, field)).collect();
        (results.iter().any(|result| *result > 0), results)
    })?;
    reply.array(results.len());
    results.into_iter().for_each(|result| reply.integer(result));
    Ok(())
}

/// The fields of a request that has nothing between its key and them.
fn named<'a>(args: Args<'a>, wrong_number: &CommandError) -> Result<Args<'a>, CommandError> {
    if !is_word(args.at(2), "fields") {
        return Err(CommandError::SYNTAX);
    }
    counted(args.from(3), 0, wrong_number)
}

fn httl(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    tell(keys, args, reply, |deadline| rounded_seconds(deadline - keys.now()))
}

fn hpttl(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    tell(keys, args, reply, |deadline| deadline - keys.now())
}

fn hexpiretime(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    tell(keys, args, reply, rounded_seconds)
}

fn hpexpiretime(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    tell(keys, args, reply, |deadline| deadline)
}

/// Answers what `f` makes of each field's deadline; -1 without deadline, -2 without field.
fn tell(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>, f: impl Fn(Millis) -> u64) -> Outcome {
    let fields = named(args, &CommandError::SYNTAX)?;
    let hash = keys.get::<Hash>(args.at(1))?;
    reply.array(fields.len());
    for field in fields {
        let hash = hash.filter(|hash| hash.get(field, keys.now()).is_some());
        reply.integer(match hash.map(|hash| hash.deadline(field)) {
            None => -2,
            Some(None) => -1,
            Some(Some(deadline)) => f(deadline) as i64,
        });
    }
    Ok(())
}

/// The options of HSETEX and HGETEX.
#[derive(Default)]
struct Options<'a> {
    /// NX, XX: whether the key must be there.
    key: Option<bool>,
    /// FNX, FXX: whether all fields must be, or none.
    fields: Option<bool>,
    expiry: Expiry<'a>,
}

impl<'a> Options<'a> {
    /// `sets`: HSETEX.
    fn parse(groups: [Args<'a>; 2], sets: bool) -> Result<Self, CommandError> {
        let mut options = Self::default();
        for words in groups {
            options.read(words, sets)?;
        }
        Ok(options)
    }

    fn read(&mut self, words: Args<'a>, sets: bool) -> Outcome {
        let mut at = 0;
        while let Some(word) = words.get(at) {
            let is = |name| is_word(word, name);
            let (condition, wanted) = match () {
                _ if sets && (is("nx") || is("xx")) => (&mut self.key, is("xx")),
                _ if sets && (is("fnx") || is("fxx")) => (&mut self.fields, is("fxx")),
                _ => {
                    at += self.expiry.read(words, at, if sets { "keepttl" } else { "persist" })?;
                    continue;
                }
            };
            at += 1;
            if condition.replace(wanted).is_some_and(|other| other != wanted) {
                return Err(CommandError::SYNTAX);
            }
        }
        Ok(())
    }

    fn deadline(&self, now: Millis, command: &str) -> Result<Option<Millis>, CommandError> {
        match self.expiry {
            Expiry::Dated(moment, amount) => deadline(moment, amount, now, command).map(Some),
            _ => Ok(None),
        }
    }
}

fn hsetex(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let parts = HSETEX.split(args, keys.rules).ok_or(WRONG_NUMBER)?;
    let options = Options::parse(parts.options, true)?;
    let pairs = counted(parts.list, 1, &WRONG_NUMBER)?;
    let pairs = (0..pairs.len()).step_by(2).map(|at| (pairs.at(at), pairs.at(at + 1)));
    let (key, now) = (args.at(1), keys.now());
    let hash = keys.get::<Hash>(key)?;
    if options.key.is_some_and(|wanted| hash.is_some() != wanted) {
        reply.integer(0);
        return Ok(());
    }
    let deadline = options.deadline(now, "hsetex")?;
    let is_there = |field| hash.is_some_and(|hash| hash.get(field, now).is_some());
    let admitted =
        options.fields.is_none_or(|wanted| pairs.clone().all(|(field, _)| is_there(field) == wanted));
    reply.integer(admitted as i64);
    if !admitted {
        return Ok(());
    }
    let later = deadline.filter(|at| *at > now);
    keys.edit(key, |hash: &mut Hash| {
        for (field, value) in pairs.clone() {
            hash.set_dated(
                field,
                value,
                now,
                |old| if options.expiry == Expiry::Undated { old } else { later },
            );
        }
        (true, ())
    })?;
    if deadline.is_some() {
        keys.events.call_changes(Some(DATED));
        keys.events.value_changed(key);
    }
    if deadline != later {
        keys.events.call_changes(Some(FIELDS_EXPIRED));
        keys.edit(key, |hash: &mut Hash| {
            pairs.for_each(|(field, _)| _ = hash.remove(field, now));
            (true, ())
        })?;
    }
    Ok(())
}

fn hgetex(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let parts = HGETEX.split(args, keys.rules).ok_or(WRONG_NUMBER)?;
    let options = Options::parse(parts.options, false)?;
    let fields = counted(parts.list, 0, &WRONG_NUMBER)?;
    let now = keys.now();
    let is_there = keys.get::<Hash>(args.at(1))?.is_some();
    let deadline = options.deadline(now, "hgetex")?;
    keys.events.call_changes(Some(match deadline {
        None => PERSISTED,
        Some(at) if at <= now => FIELDS_EXPIRED,
        Some(_) => DATED,
    }));
    if !is_there {
        keys.events.missed(args.at(1));
    }
    take_each(keys, args.at(1), fields, reply, |hash, field| match deadline {
        Some(at) => {
            date(hash, field, at, now);
            true
        }
        None if options.expiry == Expiry::Undated && hash.deadline(field).is_some() => {
            hash.date(field, None);
            true
        }
        None => false,
    })
}

fn hgetdel(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let fields = named(args, &WRONG_NUMBER)?;
    let now = keys.now();
    take_each(keys, args.at(1), fields, reply, |hash, field| hash.remove(field, now))
}

/// Answers with the value of each field, which `f` then changes, or not.
fn take_each(
    keys: &mut Locked<'_>,
    key: &[u8],
    fields: Args<'_>,
    reply: &mut Reply<'_>,
    f: impl Fn(&mut Hash, &[u8]) -> bool,
) -> Outcome {
    let now = keys.now();
    let hash = keys.get::<Hash>(key)?;
    let size: usize = fields.iter().filter_map(|field| hash?.get(field, now)).map(|value| value.len()).sum();
    if size > MAX_REPLY {
        return Err(CommandError::REPLY_TOO_LONG);
    }
    reply.array(fields.len());
    keys.edit(key, |hash: &mut Hash| {
        let mut changed = false;
        for field in fields {
            match hash.get(field, now) {
                Some(value) => {
                    reply.bulk(&value);
                    changed |= f(hash, field);
                }
                None => reply.null(),
            }
        }
        (changed, ())
    })?;
    Ok(())
}
