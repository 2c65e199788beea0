//! What a user may do. Every request goes through [`admit`], and what a script calls through the same decision
//! ([`rights`](slotcast_command::access::rights)).

use slotcast_command::access::rights::{Denied, admit_by_any};
use slotcast_command::spec::Command;
use slotcast_wire::args::Args;

use crate::users::user::User;

/// Whether a user may send this request; `name`: the command's whole name, `config|set`.
pub fn admit(user: &User, name: &str, command: &Command, args: Args<'_>) -> Result<(), Denied> {
    admit_by_any(user.selectors(), name, command, args)
}

/// Whether a user may be told which keys change that begin so: it needs the right to read all of them.
pub fn may_hear(user: &User, prefix: &[u8]) -> bool {
    user.selectors().any(|selector| selector.admits_reading_all(prefix))
}

#[cfg(test)]
mod tests {
    use slotcast_command::access::permit::{self, callable};
    use slotcast_wire::args::OwnedArgs;

    use super::*;
    use crate::table::{entries, vocabulary};
    use crate::users::user::join_selectors;

    fn user(rules: &str) -> User {
        let rules = join_selectors(rules.split(' ').map(str::as_bytes)).expect("closed selectors");
        User::new(false).with(rules.iter().map(Vec::as_slice), vocabulary()).expect("good rules")
    }

    fn asks(user: &User, request: &str) -> Result<(), Denied> {
        let args: OwnedArgs = request.split(' ').collect();
        let (name, command) = vocabulary().meant_by(args.as_args()).expect("a command");
        let admitted = admit(user, name, command, args.as_args());
        if callable().iter().any(|callable| callable == name) {
            let permit = user.permit().unwrap_or_default();
            assert_eq!(
                permit::admit(&permit, name, command, args.as_args()),
                admitted,
                "in a script: {request}"
            );
        }
        admitted
    }

    #[test]
    fn every_key_is_looked_at_wherever_it_stands() {
        let limited = user("+@all &* ~a*");
        for (request, denied) in [
            ("get a", None),
            ("GET b", Some(1)),
            ("mset a 1 b 2", Some(3)),
            ("mset a 1 a2 b", None),
            ("rename a b", Some(2)),
            ("object encoding b", Some(2)),
            ("OBJECT ENCODING b", Some(2)),
            ("watch a b", Some(2)),
            ("copy a b", Some(2)),
            ("lcs a b", Some(2)),
            ("memory usage b", Some(2)),
            ("sort a by nosort get # store a2", None),
            ("sort a get a* store a2", Some(3)),
            ("sort a by w*", Some(3)),
            ("sort_ro a limit 0 1 get w*->f", Some(6)),
            ("sort a limit 0 1 store b", Some(6)),
            ("xread count 1 streams a b 0 0", Some(5)),
            ("xreadgroup group streams a streams b >", Some(5)),
            ("xreadgroup count 1 group streams a streams b >", Some(7)),
        ] {
            assert_eq!(asks(&limited, request).err(), denied.map(Denied::Key), "{request}");
        }
    }

    #[test]
    fn one_selector_must_allow_all_of_a_request() {
        let user = user("+get ~a (+set ~b) (%R~c %W~d +copy)");
        assert_eq!((asks(&user, "get a"), asks(&user, "set b 1")), (Ok(()), Ok(())));
        assert_eq!(asks(&user, "get b"), Err(Denied::Key(1)));
        assert_eq!(asks(&user, "set a 1"), Err(Denied::Key(1)));
        assert_eq!((asks(&user, "copy c d"), asks(&user, "copy d c")), (Ok(()), Err(Denied::Key(1))));
        assert_eq!(asks(&user, "del a"), Err(Denied::Command));
    }

    #[test]
    fn a_script_may_call_what_its_user_may_send() {
        let users = [
            "",
            "+@all ~*",
            "+@all -@dangerous ~* &a*",
            "+@read ~* (+set ~a)",
            "+@all -xinfo|stream -get +get|a ~a ~b",
            "+xinfo +select|0 +publish %R~* &b",
            "+@all ~ &",
            "+@write %W~a %R~b",
            "+get (+@all ~* &*)",
        ];
        for user in users.map(user) {
            for name in callable() {
                for rest in ["a a a a", "A b 1 a", "b get * b", "0 1 a b", "1 a b a"] {
                    let _ = asks(&user, &format!("{} {rest} 1 1 1 1", name.replace('|', " ")));
                }
            }
        }
    }

    #[test]
    fn some_commands_use_their_key_as_their_options_say() {
        let user = user("+@all %R~r %W~w");
        for (request, admitted) in [
            ("set w 1", true),
            ("set w 1 GET", false),
            ("set w 1 IFEQ 2", false),
            ("delex w", true),
            ("delex w IFNE 1", false),
            ("set r 1", false),
            ("bitfield r get u8 0", true),
            ("bitfield r get u8 0 SET u8 0 1", false),
            ("bitfield r set u8 0 1", false),
            ("bitfield w set u8 0 1", false),
            ("exists r w", true),
        ] {
            assert_eq!(asks(&user, request).is_ok(), admitted, "{request}");
        }
    }

    #[test]
    fn who_reads_all_keys_under_a_prefix_may_hear_of_them() {
        for (rules, prefix, hears) in [
            ("~*", "", true),
            ("%W~*", "", false),
            ("%R~a*", "a", true),
            ("%R~a*", "ab", true),
            ("%R~ab*", "a", false),
            ("%R~a*", "", false),
            ("~a*b", "a", false),
            ("~a?*", "ab", false),
            ("~a", "a", false),
            ("~x (~a*)", "a", true),
        ] {
            assert_eq!(may_hear(&user(rules), prefix.as_bytes()), hears, "{rules} {prefix}");
        }
    }

    /// A command whose keys no row names would pass by the patterns.
    #[test]
    fn only_known_commands_touch_keys_that_no_row_names() {
        let all = entries().iter().flat_map(|entry| std::iter::once(entry).chain(entry.subcommands));
        let on_keys = all.filter(|entry| {
            entry.session.is_none() && entry.subcommands.is_empty() && entry.command.name != "help"
        });
        // SCRIPT and FUNCTION are about texts.
        let on_keys = on_keys.filter(|entry| entry.command.group != "scripting");
        let (for_admins, on_keys): (Vec<&crate::entry::Entry>, Vec<_>) =
            on_keys.partition(|entry| entry.name.starts_with("import|"));
        assert!(
            for_admins
                .iter()
                .all(|entry| entry.command.acl_categories() == ["@admin", "@dangerous", "@slow"])
        );
        let without: Vec<&str> =
            on_keys.iter().filter(|entry| entry.command.keys.is_empty()).map(|entry| entry.name).collect();
        assert_eq!(
            without,
            ["dbsize", "flushall", "flushdb", "keys", "randomkey", "scan", "swapdb"],
            "as in Redis: not filtered"
        );
    }
}
