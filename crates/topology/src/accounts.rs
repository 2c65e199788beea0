//! The users that ACL SETUSER, DELUSER and LOAD have made, as they are replicated: names and rules as text.
//!
//! What a rule means is known elsewhere; the node that was asked works out a user's new rules and proposes them whole. A
//! change names the revision it was worked out from, and does nothing if another one came first; then it is worked out
//! anew. What no change has named is as each node's configuration says.
//!
//! A change must outrank files that are older, and yield to files that are edited later. So an account lists the nodes whose
//! configuration has said the same as it does ([`Account::filed`]). On those the configuration counts again.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slotcast_base::id::NodeId;

/// Users that can be made. ACL SETUSER refuses one more.
pub const MAX_ACCOUNTS: usize = 10_000;
/// Bytes of all their names and rules together, likewise: each node holds them in memory, in its snapshots, and sends
/// them to nodes that join.
pub const MAX_BYTES: usize = 8 << 20;
/// Entries of all [`Account::filed`] together. Beyond it no further node confirms its file, and only ACL LOAD applies its edits.
const MAX_FILED: usize = 100_000;

/// See the module's documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accounts {
    /// How many changes there were.
    pub revision: u64,
    /// By name.
    pub users: BTreeMap<String, Account>,
    /// The cluster's nodes when rules last came from a file. Their files may be older than that one.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub loaded_among: BTreeSet<NodeId>,
}

/// A user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// The revision that made it; 0: a configuration did. A user that is deleted and made again is another one.
    pub since: u64,
    /// Its rules, each as ACL SETUSER takes it; `None`: there is no such user, though a configuration names it.
    pub rules: Option<Vec<String>>,
    /// The nodes that take this user from their own configuration, each with the revision at which that agreed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub filed: BTreeMap<NodeId, u64>,
    /// The rules came from a file, not from ACL SETUSER or DELUSER.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_loaded: bool,
}

/// Says that the rules of a change are those of a node's configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filing {
    /// Whose.
    pub node: NodeId,
    /// Why it says so.
    pub cause: Cause,
    /// All nodes of the cluster. Others are listed no longer.
    pub members: BTreeSet<NodeId>,
}

/// Why a node proposes the rules of its configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// ACL LOAD: they hold on all nodes.
    Load,
    /// They are the accounts' already.
    Confirm,
    /// The files were edited: they hold on the nodes that do not follow their own.
    Edit,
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
    /// `None`: it is ACL SETUSER or DELUSER, or of a version before [`slotcast_base::version::ACL_FILINGS`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filing: Option<Filing>,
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
    /// Whether the last change was certainly an ACL LOAD, which earlier versions did not record. No other change makes two users,
    /// or names `default` beside another.
    pub fn were_just_loaded(&self) -> bool {
        self.revision == 1 && self.users.len() > 1 && self.users.contains_key("default")
            || self.users.values().filter(|account| account.since == self.revision).count() > 1
    }

    /// Applies a change as a whole, or does nothing.
    pub fn apply(&mut self, change: &AccountsChange) -> Result<(), Refusal> {
        if change.after != self.revision {
            return Err(Refusal::Overtaken);
        }
        let mut users = self.users.clone();
        users.retain(|name, _| !change.forget.contains(name));
        let revision = self.revision + 1;
        let cause = change.filing.as_ref().map(|filing| filing.cause);
        if let Some(filing) = &change.filing {
            let were_loaded = self.were_just_loaded();
            for account in users.values_mut() {
                account.is_loaded |= were_loaded && account.rules.is_some();
                account.filed.retain(|node, _| filing.members.contains(node));
            }
        }
        for (name, rules) in &change.set {
            let account = users.entry(name.clone()).or_default();
            account.rules.clone_from(rules);
            if change.made.contains(name) {
                account.since = revision;
            }
            if matches!(cause, None | Some(Cause::Load)) {
                account.filed.clear();
            }
            if cause != Some(Cause::Confirm) {
                account.is_loaded = cause.is_some();
            } else if self.loaded_among.is_empty() {
                // An earlier version's load still stands in this file, so the files that differ are the older ones.
                account.is_loaded = false;
            }
            account.filed.extend(change.filing.as_ref().map(|filing| (filing.node, revision)));
        }
        if cause == Some(Cause::Confirm)
            && users.values().map(|account| account.filed.len()).sum::<usize>() > MAX_FILED
        {
            return Err(Refusal::TooMuch);
        }
        if users.len() > MAX_ACCOUNTS || users.iter().map(bytes).sum::<usize>() > MAX_BYTES {
            return Err(Refusal::TooMuch);
        }
        if let Some(filing) = change.filing.as_ref().filter(|filing| filing.cause != Cause::Confirm) {
            self.loaded_among.clone_from(&filing.members);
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
