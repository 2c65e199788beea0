//! ACL: users and what they may do. What rules mean is `users`' concern; here are the commands.

use std::time::Duration;

use rand::Rng;
use slotcast_base::timed_io::TimedIo;
use slotcast_base::version;
use slotcast_command::error::CommandError;
use slotcast_command::spec::Flags;
use slotcast_config::setting::PubsubDefault;
use slotcast_topology::accounts::{Cause, Filing, to_text};
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::Reply;

use crate::Session;
use crate::context::Context;
use crate::introspection::categories::ORDER;
use crate::introspection::modules::MODULES;
use crate::row::Row;
use crate::users::DEFAULT;
use crate::users::absent;
use crate::users::admission::admit;
use crate::users::file::{parse, write};
use crate::users::selector::Selector;
use crate::users::wish::Wish;
use crate::verdict::Verdict;

const OWN: Flags = Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE);
const ADMIN: Flags = OWN.or(Flags::ADMIN);

/// The rows of this file.
pub const ROWS: &[Row] = &[Row::container("acl", SUBCOMMANDS).docs(
    "server",
    "6.0.0",
    "Depends on subcommand.",
    "A container for commands about users and their rights.",
)];

#[rustfmt::skip] // a row reads as a row
const SUBCOMMANDS: &[Row] = &[
    Row::new("cat", -2, categories).flags(OWN)
        .docs("server", "6.0.0", "O(1) since the categories and commands are a fixed set.", "Lists the categories of commands, or the commands in a category."),
    Row::new("deluser", -3, delete_users).flags(ADMIN)
        .docs("server", "6.0.0", "O(1) amortized time considering the typical user.", "Deletes users and closes their connections."),
    Row::new("dryrun", -4, dry_run).flags(ADMIN)
        .docs("server", "7.0.0", "O(1).", "Returns whether a user may send a request, without executing it."),
    Row::new("genpass", -2, password).flags(OWN)
        .docs("server", "6.0.0", "O(1)", "Returns a random password, safe to use."),
    Row::new("getuser", 3, user).flags(ADMIN)
        .docs("server", "6.0.0", "O(N). Where N is the number of password, command and pattern rules that the user has.", "Returns the rules of a user."),
    Row::new("list", 2, list).flags(ADMIN)
        .docs("server", "6.0.0", "O(N). Where N is the number of configured users.", "Returns all users as a file of users has them."),
    Row::new("load", 2, load).flags(ADMIN)
        .docs("server", "6.0.0", "O(N). Where N is the number of configured users.", "Takes the users from the aclfile, in place of all others."),
    Row::new("log", -2, denials).flags(ADMIN)
        .docs("server", "6.0.0", "O(N) with N being the number of entries shown.", "Returns what was denied lately, or forgets it."),
    Row::new("save", 2, save).flags(ADMIN)
        .docs("server", "6.0.0", "O(N). Where N is the number of configured users.", "Writes the users to the aclfile."),
    Row::new("setuser", -3, set_user).flags(ADMIN)
        .docs("server", "6.0.0", "O(N). Where N is the number of rules provided.", "Makes a user, or changes its rules."),
    Row::new("users", 2, names).flags(ADMIN)
        .docs("server", "6.0.0", "O(N). Where N is the number of configured users.", "Returns the names of all users."),
    Row::new("whoami", 2, who_am_i).flags(OWN)
        .docs("server", "6.0.0", "O(1)", "Returns the name of the connection's user."),
];

type Ran = Result<Verdict, CommandError>;

/// Entries of ACL LOG that are shown unless another number is asked for.
const SHOWN_DENIALS: usize = 10;
/// Bits of a generated password, at most and by itself.
const MAX_BITS: i64 = 4096;
const BITS: i64 = 256;

/// What Redis says where a subcommand's number of arguments depends.
fn wrong_number(word: &str) -> CommandError {
    CommandError(
        format!("ERR unknown subcommand or wrong number of arguments for '{word}'. Try ACL HELP.").into(),
    )
}

fn categories(_: &mut Session, context: &Context, args: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    let names: Vec<&str> = match args.len() {
        2 => ORDER.iter().map(|category| &category[1..]).collect(),
        3 => {
            let asked = String::from_utf8_lossy(args.at(2));
            let category = format!("@{}", asked.to_ascii_lowercase());
            if !ORDER.contains(&category.as_str()) {
                return Err(CommandError(format!("ERR Unknown category '{asked}'").into()));
            }
            context.users.vocabulary().category(&category).collect()
        }
        _ => return Err(wrong_number("CAT")),
    };
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name.as_bytes()));
    Ok(Verdict::Replied)
}

fn who_am_i(session: &mut Session, _: &Context, _: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    reply.bulk(session.login.name());
    Ok(Verdict::Replied)
}

fn names(_: &mut Session, context: &Context, _: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    let table = context.users.table();
    reply.array(table.users.len());
    table.users.keys().for_each(|name| reply.bulk(name));
    Ok(Verdict::Replied)
}

fn list(_: &mut Session, context: &Context, _: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    let lines = context.users.table().lines();
    reply.array(lines.len());
    lines.iter().for_each(|line| reply.bulk(line));
    Ok(Verdict::Replied)
}

fn dry_run(_: &mut Session, context: &Context, args: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    let (name, request) = (args.at(2), args.from(3));
    let Some(known) = context.users.find(name) else {
        return Err(CommandError(format!("ERR User '{}' not found", String::from_utf8_lossy(name)).into()));
    };
    let Some((name, command)) = context.users.vocabulary().meant_by(request) else {
        let name = String::from_utf8_lossy(request.name());
        return Err(CommandError(format!("ERR Command '{name}' not found").into()));
    };
    if !command.accepts(request.len()) {
        return Err(CommandError::arity(name));
    }
    match admit(&known.user, name, command, request) {
        Ok(()) => reply.ok(),
        Err(denied) => reply.bulk(&denied.verbose(name, request)),
    }
    Ok(Verdict::Replied)
}

fn password(_: &mut Session, _: &Context, args: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    let bits = match args.len() {
        2 => BITS,
        3 => parse_i64(args.at(2)).ok_or(CommandError::NOT_INTEGER)?,
        _ => return Err(wrong_number("GENPASS")),
    };
    if !(1..=MAX_BITS).contains(&bits) {
        return Err(CommandError::text(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096",
        ));
    }
    let digits = (bits as usize).div_ceil(4);
    let mut bytes = vec![0; digits.div_ceil(2)];
    rand::rng().fill_bytes(&mut bytes);
    let text: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    reply.bulk(&text.as_bytes()[..digits]);
    Ok(Verdict::Replied)
}

fn user(_: &mut Session, context: &Context, args: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    let Some(known) = context.users.find(args.at(2)) else {
        reply.null();
        return Ok(Verdict::Replied);
    };
    let flags: Vec<&str> = known.user.flags().collect();
    reply.map(6);
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    reply.array(known.user.passwords().len());
    known.user.passwords().iter().for_each(|hash| reply.bulk(hash.as_bytes()));
    let mut selectors = known.user.selectors();
    if let Some(root) = selectors.next() {
        rights(root, reply);
    }
    let further: Vec<&Selector> = selectors.collect();
    reply.bulk(b"selectors");
    reply.array(further.len());
    for selector in further {
        reply.map(3);
        rights(selector, reply);
    }
    Ok(Verdict::Replied)
}

fn rights(selector: &Selector, reply: &mut Reply<'_>) {
    let parts = [
        ("commands", selector.command_words()),
        ("keys", selector.key_words()),
        ("channels", selector.channel_words()),
    ];
    for (name, words) in parts {
        reply.bulk(name.as_bytes());
        reply.bulk(&words.join(&b' '));
    }
}

fn set_user(session: &mut Session, context: &Context, args: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    let name = args.at(2);
    if name.iter().any(|byte| byte.is_ascii_whitespace() || matches!(byte, 0 | 0x0b)) {
        return Err(CommandError::text("ERR Usernames can't contain spaces or null characters"));
    }
    let all_channels = context.config.live().acl_pubsub_default == PubsubDefault::AllChannels;
    let wish = Wish::set(name, args.from(3), all_channels)?;
    fulfil(session, context, wish, reply)
}

fn delete_users(session: &mut Session, context: &Context, args: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    let names: Vec<Vec<u8>> = args.from(2).iter().map(<[u8]>::to_vec).collect();
    if names.iter().any(|name| name == DEFAULT) {
        return Err(CommandError::text("ERR The 'default' user cannot be removed"));
    }
    fulfil(session, context, Wish::Delete(names), reply)
}

const NO_FILE: CommandError = CommandError::text(
    "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in order to store users in the Redis configuration.",
);

/// ACL LOAD and ACL SAVE may stand in a transaction, so they cannot yield while the disk works.
static ACL_FILE: TimedIo = TimedIo::new(Duration::from_secs(5));

/// The file's users take the place of all others.
fn load(session: &mut Session, context: &Context, _: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    let file = &context.config.startup.aclfile;
    if file.is_empty() {
        return Err(NO_FILE);
    }
    let path = file.clone();
    let text = ACL_FILE.run(|| std::fs::read(path)).map_err(|error| {
        CommandError(format!("ERR Error loading ACLs, opening file '{file}': {error}").into())
    })?;
    let rules = parse(&context.config, &text, context.users.vocabulary()).map_err(|errors| {
        let unchanged =
            "WARNING: ACL errors detected, no change to the previously active ACL rules was performed";
        CommandError(format!("ERR {errors}{unchanged}").into())
    })?;
    let startup = &context.config.startup;
    let is_guarded = startup.protected_mode && startup.bind.iter().any(|bind| bind.is_open());
    if is_guarded && !rules.contains_key(DEFAULT) && context.config.live().requirepass.is_empty() {
        return Err(CommandError::text(
            "ERR The file has no user default, which would then need no password (protected-mode)",
        ));
    }
    // Then `default` gets the password of a CONFIG SET, which no file has. The other users are confirmed a moment later.
    let is_transient = !rules.contains_key(DEFAULT)
        && context.config.live().requirepass != context.config.configured.requirepass;
    let view = context.view().filter(|view| view.topology.version >= version::ACL_FILINGS && !is_transient);
    let filing = view.map(|view| Filing {
        node: view.me,
        cause: Cause::Load,
        members: view.topology.nodes.keys().copied().collect(),
    });
    fulfil(session, context, Wish::Replace(rules, filing), reply)
}

fn save(_: &mut Session, context: &Context, _: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    let file = &context.config.startup.aclfile;
    if file.is_empty() {
        return Err(NO_FILE);
    }
    let path = file.clone();
    let users = context.users.clone();
    ACL_FILE.run(move || write(&path, &users.table(), users.vocabulary())).map_err(|error| {
        tracing::warn!("the users are not saved to {file}: {error}");
        CommandError::text(
            "ERR There was an error trying to save the ACLs. Please check the server logs for more information",
        )
    })?;
    context.users.note_saved();
    reply.ok();
    Ok(Verdict::Replied)
}

fn denies_absent_category(wish: &Wish) -> bool {
    let was_absent = |name: &str| absent::knows(name) || MODULES.iter().any(|module| module.category == name);
    let denies = |rule: &Vec<u8>| {
        let rule = String::from_utf8_lossy(rule).to_ascii_lowercase();
        rule.split([' ', '(', ')']).any(|word| word.starts_with("-@") && was_absent(&word[1..]))
    };
    match wish {
        Wish::Set { rules, .. } => rules.iter().any(denies),
        Wish::Replace(users, _) => users.values().flatten().any(denies),
        Wish::Delete(_) => false,
    }
}

/// Works a change of the users out and applies it; in a cluster the connection waits for that.
fn fulfil(session: &mut Session, context: &Context, wish: Wish, reply: &mut Reply<'_>) -> Ran {
    if context.users.are_replicated() {
        if context.view().is_some_and(|view| view.topology.version < version::ACL_ABSENT_NAMES)
            && denies_absent_category(&wish)
        {
            return Err(CommandError::text("ERR This category can be named once all nodes are upgraded"));
        }
        return Ok(Verdict::ChangeUsers(Box::new(wish)));
    }
    loop {
        let change = wish.change(&context.users)?;
        // Another thread's change may have come first.
        if context.users.apply(&change).is_ok() {
            context.clients.wake_all();
            wish.confirm(&change, reply);
            let gone = change.removes(&to_text(session.login.name()));
            return Ok(if gone { Verdict::Close } else { Verdict::Replied });
        }
    }
}

fn denials(_: &mut Session, context: &Context, args: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    let count = match args.get(2) {
        _ if args.len() > 3 => return Err(wrong_number("LOG")),
        None => SHOWN_DENIALS,
        Some(word) if word.eq_ignore_ascii_case(b"reset") => {
            context.users.denials.lock().clear();
            reply.ok();
            return Ok(Verdict::Replied);
        }
        Some(word) => usize::try_from(parse_i64(word).ok_or(CommandError::NOT_INTEGER)?).unwrap_or(0),
    };
    let denials = context.users.denials.lock().latest(count);
    let now = context.clock.now();
    reply.array(denials.len());
    for denial in denials {
        reply.map(10);
        reply.bulk(b"count");
        reply.integer(denial.count as i64);
        for (name, text) in [
            ("reason", denial.reason.as_bytes()),
            ("context", denial.context.as_bytes()),
            ("object", &denial.object),
            ("username", &denial.username),
        ] {
            reply.bulk(name.as_bytes());
            reply.bulk(text);
        }
        reply.bulk(b"age-seconds");
        reply.double(now.saturating_sub(denial.created) as f64 / 1000.0);
        reply.bulk(b"client-info");
        reply.bulk(denial.client.as_bytes());
        for (name, number) in [
            ("entry-id", denial.id),
            ("timestamp-created", context.clock.on_machine(denial.created)),
            ("timestamp-last-updated", context.clock.on_machine(denial.updated)),
        ] {
            reply.bulk(name.as_bytes());
            reply.integer(number as i64);
        }
    }
    Ok(Verdict::Replied)
}
