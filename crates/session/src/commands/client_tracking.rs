//! CLIENT TRACKING and its kin: which invalidations the connection wants, and who is to get them. They only set the
//! session's mode; who remembers what is the tracking room's.

use slotcast_command::error::CommandError;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::Reply;

use crate::Session;
use crate::context::Context;
use crate::state::tracking::{Scope, Tracking, Wanted};
use crate::verdict::Verdict;

/// REDIRECT names no connection.
pub const NO_TARGET: CommandError =
    CommandError::text("ERR The client ID you want redirect to does not exist");

/// Reads the options behind ON or OFF. The target of REDIRECT has to exist now; it may go later.
fn options<'a>(args: Args<'a>, exists: impl Fn(u64) -> bool) -> Result<Wanted<'a>, CommandError> {
    let mut options = Wanted::default();
    let mut at = 3;
    while let Some(option) = args.get(at) {
        at += 1;
        match (option.to_ascii_lowercase().as_slice(), args.get(at)) {
            (b"bcast", _) => options.broadcast = true,
            (b"optin", _) => options.opt_in = true,
            (b"optout", _) => options.opt_out = true,
            (b"noloop", _) => options.no_loop = true,
            (b"redirect", Some(id)) => {
                if options.redirect != 0 {
                    return Err(CommandError::text(
                        "ERR A client can only redirect to a single other client",
                    ));
                }
                let id = parse_i64(id).ok_or(CommandError::NOT_INTEGER)?;
                options.redirect = u64::try_from(id).ok().filter(|id| exists(*id)).ok_or(NO_TARGET)?;
                at += 1;
            }
            (b"prefix", Some(prefix)) => {
                options.prefixes.push(prefix);
                at += 1;
            }
            _ => return Err(CommandError::SYNTAX),
        }
    }
    Ok(options)
}

/// The connection that a CLIENT TRACKING request redirects to.
pub fn redirect_target(args: Args<'_>) -> Option<u64> {
    options(args, |id| id != 0).ok().map(|options| options.redirect).filter(|id| *id != 0)
}

/// CLIENT TRACKING ON|OFF [REDIRECT id] [PREFIX prefix ...] \[BCAST\] \[OPTIN\] \[OPTOUT\] \[NOLOOP\].
pub fn tracking(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    // Connections of the Sentinel port and those of the others know nothing of each other.
    let is_sentinel = session.port.sentinel;
    let exists = |id| {
        context.clients.find(id).is_some_and(|target| target.profile.lock().port.sentinel == is_sentinel)
    };
    tracking_among(session, context, args, reply, exists)
}

/// The same, where the caller knows which connections exist.
pub fn tracking_among(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    exists: impl Fn(u64) -> bool,
) -> Result<Verdict, CommandError> {
    let options = options(args, exists)?;
    let tracking = match on_or_off(args.at(2))? {
        true => session.tracking.enabled(&options)?,
        false => Tracking::default(),
    };
    // The Sentinel port may have no password.
    let limit = (!session.port.sentinel).then(|| context.config.live().client_query_buffer_limit);
    tracking.check_size(limit)?;
    if tracking.scope == Scope::Broadcast {
        session.check_hearing(context, &tracking.prefixes.iter().collect::<Vec<_>>())?;
    }
    session.track(tracking);
    reply.ok();
    Ok(Verdict::Tracking)
}

/// CLIENT TRACKINGINFO.
pub fn tracking_state(
    session: &mut Session,
    _: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let broken = session.client.profile.lock().redirect_broken;
    let flags: Vec<_> = session.tracking.flags(broken).collect();
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"redirect");
    reply.integer(session.tracking.redirection());
    reply.bulk(b"prefixes");
    reply.array(session.tracking.prefixes.len());
    session.tracking.prefixes.iter().for_each(|prefix| reply.bulk(prefix));
    Ok(Verdict::Replied)
}

/// CLIENT GETREDIR.
pub fn redirection(
    session: &mut Session,
    _: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    reply.integer(session.tracking.redirection());
    Ok(Verdict::Replied)
}

/// CLIENT CACHING YES|NO.
pub fn caching(
    session: &mut Session,
    _: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let scope = session.tracking.scope;
    let refused = match args.at(2).to_ascii_lowercase().as_slice() {
        _ if !session.tracking.on => Some(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        ),
        b"yes" => (scope != Scope::OptIn)
            .then_some("ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."),
        b"no" => (scope != Scope::OptOut)
            .then_some("ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."),
        _ => return Err(CommandError::SYNTAX),
    };
    if let Some(why) = refused {
        return Err(CommandError::text(why));
    }
    session.tracking.caching = true;
    reply.ok();
    Ok(Verdict::Replied)
}

/// Reads ON or OFF.
pub fn on_or_off(word: &[u8]) -> Result<bool, CommandError> {
    match word {
        word if word.eq_ignore_ascii_case(b"on") => Ok(true),
        word if word.eq_ignore_ascii_case(b"off") => Ok(false),
        _ => Err(CommandError::SYNTAX),
    }
}
