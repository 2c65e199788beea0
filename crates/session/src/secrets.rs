//! Which arguments of a request may be passwords: SLOWLOG and MONITOR show `(redacted)` in their place.
//!
//! A request that is refused for its syntax has them too, so nothing here relies on a request being well formed.

use slotcast_command::argument::is_word;
use slotcast_command::import::FIRST_REQUESTS;
use slotcast_config::is_secret;
use slotcast_wire::args::Args;

use crate::entry::Entry;
use crate::state::migration::secret_positions;

/// A request's arguments as others may see them.
pub fn redacted<'a>(entry: &Entry, args: Args<'a>) -> impl ExactSizeIterator<Item = &'a [u8]> + use<'a> {
    let secrets = positions(entry, args);
    (0..args.len())
        .map(move |at| if secrets.binary_search(&at).is_ok() { &b"(redacted)"[..] } else { args.at(at) })
}

/// Ascending.
fn positions(entry: &Entry, args: Args<'_>) -> Vec<usize> {
    let from = |first: usize| first..args.len();
    let is_auth = |at: usize| is_word(args.at(at), "auth");
    match entry.name {
        "auth" => from(1).collect(),
        "hello" => from(2).filter(|at| is_auth(at - 1) || is_auth(at - 2)).collect(),
        "acl|setuser" | "acl|getuser" | "acl|deluser" => from(2).collect(),
        // The request that is tried may be any of these.
        "acl|dryrun" => from(4).collect(),
        "config|set" => from(3).filter(|at| is_secret(args.at(at - 1))).collect(),
        // Other users' keys and values.
        "import|apply" => from(FIRST_REQUESTS).collect(),
        "migrate" => secret_positions(args),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use slotcast_wire::args::OwnedArgs;

    use super::*;
    use crate::table::entry_of;

    #[test]
    fn passwords_are_hidden_wherever_they_stand() {
        for (request, shown) in [
            ("AUTH u p", "AUTH # #"),
            ("HELLO 3 SETNAME n auth u p", "HELLO 3 SETNAME n auth # #"),
            ("HELLO 9 AUTH u p SETNAME n", "HELLO 9 AUTH # # SETNAME n"),
            ("HELLO AUTH u p", "HELLO AUTH # #"),
            ("ACL SETUSER u on >p", "ACL SETUSER # # #"),
            ("ACL DRYRUN u AUTH p", "ACL DRYRUN u AUTH #"),
            ("CONFIG SET hz 10 RequirePass p", "CONFIG SET hz 10 RequirePass #"),
            ("CONFIG SET hz cluster-secret p", "CONFIG SET hz cluster-secret #"),
            ("MIGRATE h 1 k 0 0 AUTH2 u p", "MIGRATE h 1 k 0 0 AUTH2 # #"),
            ("SET auth requirepass", "SET auth requirepass"),
        ] {
            let args: OwnedArgs = request.split(' ').collect();
            let entry = entry_of(args.as_args()).expect("a command");
            let words: Vec<_> = redacted(entry, args.as_args()).map(String::from_utf8_lossy).collect();
            assert_eq!(words.join(" ").replace("(redacted)", "#"), shown);
        }
    }
}
