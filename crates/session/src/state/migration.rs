//! What MIGRATE asks for. The connection carries it out (`server::wait::migrating`).

use std::time::Duration;

use slotcast_command::argument::{integer, is_word};
use slotcast_command::error::CommandError;
use slotcast_wire::args::Args;

/// How long the other server may be silent if the request doesn't say.
const PATIENCE: Duration = Duration::from_secs(1);

/// Where a request's options begin.
const OPTIONS: usize = 6;

/// Which keys go where.
pub struct Migration {
    /// The other server.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// AUTH's arguments there; none: it isn't sent.
    pub login: Vec<Vec<u8>>,
    /// The database there.
    pub database: i64,
    /// How long it may be silent.
    pub patience: Duration,
    /// They stay here too.
    pub copies: bool,
    /// They take the place of keys that are there.
    pub replaces: bool,
    /// Their names.
    pub keys: Vec<Vec<u8>>,
}

impl Migration {
    /// Reads `MIGRATE host port key|"" database timeout [COPY] [REPLACE] [AUTH password | AUTH2 user password] [KEYS key …]`.
    pub fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        let (mut copies, mut replaces, mut login, mut keys) = (false, false, args.to(0), args.from(3).to(1));
        let mut at = OPTIONS;
        while let Some(word) = args.get(at) {
            let (is, rest) = (|name| is_word(word, name), args.from(at + 1));
            at += match () {
                _ if is("copy") || is("replace") => {
                    (copies, replaces) = (copies || is("copy"), replaces || is("replace"));
                    1
                }
                _ if is("auth") && !rest.is_empty() => {
                    login = rest.to(1);
                    2
                }
                _ if is("auth2") && rest.len() > 1 => {
                    login = rest.to(2);
                    3
                }
                _ if is("keys") && args.at(3).is_empty() => {
                    keys = rest;
                    break;
                }
                _ if is("keys") => {
                    return Err(CommandError::text(
                        "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string",
                    ));
                }
                _ => return Err(CommandError::SYNTAX),
            };
        }
        let (database, millis) = (integer(args.at(4))?, integer(args.at(5))?);
        let patience = u64::try_from(millis).ok().filter(|millis| *millis > 0).map(Duration::from_millis);
        let owned = |words: Args<'_>| words.iter().map(<[u8]>::to_vec).collect();
        Ok(Migration {
            host: String::from_utf8_lossy(args.at(1)).into_owned(),
            port: std::str::from_utf8(args.at(2)).ok().and_then(|port| port.parse().ok()).unwrap_or(0),
            login: owned(login),
            database,
            patience: patience.unwrap_or(PATIENCE),
            copies,
            replaces,
            keys: owned(keys),
        })
    }
}

/// Where a MIGRATE request has names and passwords for the other server, even if it is refused.
pub fn secret_positions(args: Args<'_>) -> Vec<usize> {
    let (mut positions, mut at) = (Vec::new(), OPTIONS);
    while let Some(word) = args.get(at).filter(|word| !is_word(word, "keys")) {
        let count = usize::from(is_word(word, "auth")) + 2 * usize::from(is_word(word, "auth2"));
        positions.extend(at + 1..=at + count);
        at += 1 + count;
    }
    positions
}
