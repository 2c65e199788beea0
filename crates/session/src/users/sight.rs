//! Which key names a user is shown in reports about keys: KEYSTATS and the console.
//!
//! A user sees the name of a key that it may read: one selector must allow both reading the key and some command that reads keys.

use slotcast_command::access::rights::{Access, Rights};
use slotcast_command::spec::Flags;

use crate::sampling::name::KeyName;
use crate::users::selector::Selector;
use crate::users::user::User;

/// A user's selectors that can read keys. The default sees no name.
#[derive(Default)]
pub struct Sight<'u>(Vec<&'u Selector>);

impl<'u> Sight<'u> {
    /// What this user sees.
    pub fn of(user: &'u User) -> Self {
        let reads = |selector: &&Selector| {
            let mut commands = slotcast_command::table::rows();
            commands.any(|command| {
                command.flags.has(Flags::READONLY)
                    && !command.keys.is_empty()
                    && selector.admits_command(command.name, None)
            })
        };
        Self(user.selectors().filter(reads).collect())
    }

    /// Whether it sees the name of this key.
    pub fn sees(&self, key: &[u8]) -> bool {
        self.0.iter().any(|selector| selector.admits_key(key, Access { read: true, write: false }))
    }

    /// Whether it sees the names of all keys that begin so.
    pub fn sees_all(&self, prefix: &[u8]) -> bool {
        self.0.iter().any(|selector| selector.admits_reading_all(prefix))
    }

    /// The same of a sampled name. A pattern may match a cut name and not the key.
    pub fn sees_sampled(&self, name: &KeyName) -> bool {
        if name.is_whole() { self.sees(&name.head) } else { self.sees_all(&name.head) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::vocabulary;
    use crate::users::user::join_selectors;

    #[test]
    fn a_name_is_seen_by_whoever_may_read_the_key() {
        let long = format!("a{}z", "b".repeat(300));
        for (rules, key, is_seen) in [
            ("+@all ~*", "a", true),
            ("+hget %R~a*", "ab", true),
            ("+get ~a*", "b", false),
            ("+@all %W~*", "a", false),
            ("+info +set ~*", "a", false),
            ("+get ~b (+info ~a)", "a", false),
            ("+info (+get ~a)", "a", true),
            ("+get ~a*", &long, true),
            ("+get ~*b", &long, false),
        ] {
            let words = join_selectors(rules.split(' ').map(str::as_bytes)).expect("closed selectors");
            let user =
                User::new(false).with(words.iter().map(Vec::as_slice), vocabulary()).expect("good rules");
            assert_eq!(
                Sight::of(&user).sees_sampled(&KeyName::new(key.as_bytes(), 0, 0)),
                is_seen,
                "{rules}"
            );
        }
    }
}
