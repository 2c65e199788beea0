//! The users that ACL SETUSER, DELUSER and LOAD have made, as they are replicated: names and rules as text.
//!
//! What a rule means is known elsewhere; the node that was asked works out a user's new rules and proposes them whole. A
//! change names the revision it was worked out from, and does nothing if another one came first; then it is worked out
//! anew. What no change has named is as each node's configuration says.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Users that can be made. ACL SETUSER refuses one more.
pub const MAX_ACCOUNTS: usize = 10_000;
/// Bytes of all their names and rules together, likewise: each node holds them in memory, in its snapshots, and sends
/// them to nodes that join.
pub const MAX_BYTES: usize = 8 << 20;

/// See the module's documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accounts {
    /// How many changes there were.
    pub revision: u64,
    /// By name.
    pub users: BTreeMap<String, Account>,
}

/// A user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// The revision that made it; 0: a configuration did. A user that is deleted and made again is another one.
    pub since: u64,
    /// Its rules, each as ACL SETUSER takes it; `None`: there is no such user, though a configuration names it.
    pub rules: Option<Vec<String>>,
}

/// Users made, changed and deleted at once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountsChange {
    /// The revision it was worked out from.
    pub after: u64,
    /// New rules by name; see [`Account::rules`].
    pub set: BTreeMap<String, Option<Vec<String>>>,
    /// Those among them that did not exist before.
    pub made: BTreeSet<String>,
    /// Names that no change has to speak of any more.
    pub forget: BTreeSet<String>,
}

/// Why a change does nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Another one came first.
    Overtaken,
    /// There is no room for it.
    TooMuch,
}

impl AccountsChange {
    /// Whether it changes nothing.
    pub fn is_empty(&self) -> bool {
        self.set.is_empty() && self.forget.is_empty()
    }

    /// Whether it deletes this user.
    pub fn removes(&self, name: &str) -> bool {
        self.forget.contains(name) || self.set.get(name).is_some_and(Option::is_none)
    }
}

impl Accounts {
    /// Applies a change as a whole, or does nothing.
    pub fn apply(&mut self, change: &AccountsChange) -> Result<(), Refusal> {
        if change.after != self.revision {
            return Err(Refusal::Overtaken);
        }
        let mut users = self.users.clone();
        users.retain(|name, _| !change.forget.contains(name));
        let revision = self.revision + 1;
        for (name, rules) in &change.set {
            let since = match change.made.contains(name) {
                true => revision,
                false => users.get(name).map_or(0, |known| known.since),
            };
            users.insert(name.clone(), Account { since, rules: rules.clone() });
        }
        if users.len() > MAX_ACCOUNTS || users.iter().map(bytes).sum::<usize>() > MAX_BYTES {
            return Err(Refusal::TooMuch);
        }
        (self.revision, self.users) = (revision, users);
        Ok(())
    }
}

fn bytes((name, account): (&String, &Account)) -> usize {
    name.len() + account.rules.iter().flatten().map(String::len).sum::<usize>()
}

/// Bytes as text that can stand in JSON: a character a byte.
pub fn to_text(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| char::from(*byte)).collect()
}

/// The bytes that [`to_text`] made a text of.
pub fn to_bytes(text: &str) -> Vec<u8> {
    text.chars().map(|c| u8::try_from(c).unwrap_or(b'?')).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(after: u64, name: &str, rules: Option<&str>) -> AccountsChange {
        let rules = rules.map(|rules| vec![rules.to_owned()]);
        AccountsChange { after, set: [(name.to_owned(), rules)].into(), ..AccountsChange::default() }
    }

    fn make(after: u64, name: &str) -> AccountsChange {
        AccountsChange { made: [name.to_owned()].into(), ..set(after, name, Some("on")) }
    }

    #[test]
    fn an_overtaken_change_does_nothing() {
        let mut accounts = Accounts::default();
        assert_eq!(accounts.apply(&set(0, "a", Some("on"))), Ok(()));
        assert_eq!(
            accounts.apply(&set(0, "b", Some("on"))),
            Err(Refusal::Overtaken),
            "worked out from before"
        );
        assert_eq!((accounts.revision, accounts.users.len()), (1, 1));
    }

    #[test]
    fn a_user_made_again_is_another_one() {
        let mut accounts = Accounts::default();
        let since = |accounts: &Accounts| accounts.users["a"].since;
        assert_eq!(
            (accounts.apply(&make(0, "a")), accounts.apply(&set(1, "a", Some("off")))),
            (Ok(()), Ok(()))
        );
        assert_eq!(since(&accounts), 1);
        assert_eq!((accounts.apply(&set(2, "a", None)), accounts.apply(&make(3, "a"))), (Ok(()), Ok(())));
        assert_eq!(since(&accounts), 4);
        let forget =
            AccountsChange { after: 4, forget: ["a".to_owned()].into(), ..AccountsChange::default() };
        assert_eq!((accounts.apply(&forget), accounts.users.len()), (Ok(()), 0));
    }

    #[test]
    fn their_number_and_size_are_limited() {
        let mut accounts = Accounts::default();
        let users = (0..MAX_ACCOUNTS).map(|n| (n.to_string(), None)).collect();
        assert_eq!(accounts.apply(&AccountsChange { set: users, ..AccountsChange::default() }), Ok(()));
        assert_eq!(accounts.apply(&set(1, "one more", Some("on"))), Err(Refusal::TooMuch));
        let mut accounts = Accounts::default();
        assert_eq!(accounts.apply(&set(0, "a", Some(&"x".repeat(MAX_BYTES)))), Err(Refusal::TooMuch));
        assert_eq!(accounts.apply(&set(0, "a", Some(&"x".repeat(MAX_BYTES - 1)))), Ok(()));
    }

    #[test]
    fn any_bytes_pass_through_text() {
        let bytes: Vec<u8> = (0..=255).collect();
        assert_eq!(to_bytes(&to_text(&bytes)), bytes);
    }
}
