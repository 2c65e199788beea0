//! Compares a node's configured users with the cluster's accounts, so that an edited file takes effect and an outdated one does not.
//!
//! 1. A node whose file says what an account says confirms that. From then on it takes the user from its file, at every start.
//! 2. When most nodes have the same edited file, the account follows it, for the nodes that join later or never confirmed. After
//!    ACL SETUSER or DELUSER, only nodes that have confirmed count.
//!
//! A file that never agreed with an account may be older than it, and changes nothing. Nor does a single node's edit reach others.

use std::collections::BTreeSet;

use slotcast_base::id::NodeId;
use slotcast_topology::accounts::{Account, Accounts, AccountsChange, Cause, Filing, to_bytes, to_text};

use crate::users::user::hash;
use crate::users::{DEFAULT, Rules};

/// Equal for equal rules, whatever the order of the passwords.
pub fn digest(rules: &[Vec<u8>]) -> String {
    let (mut passwords, others): (Vec<_>, Vec<_>) =
        rules.iter().map(Vec::as_slice).partition(|rule| rule.starts_with(b"#"));
    passwords.sort_unstable();
    short_hash(&[passwords, others].concat().join(&b' '))
}

/// The same of several users.
pub fn digest_of_all<'a>(users: impl IntoIterator<Item = (&'a Vec<u8>, &'a Vec<Vec<u8>>)>) -> String {
    let lines = users.into_iter().map(|(name, rules)| format!("{} {}\n", to_text(name), digest(rules)));
    short_hash(String::from_iter(lines).as_bytes())
}

/// Long enough to tell two settings apart.
pub fn short_hash(text: &[u8]) -> String {
    hash(text).chars().take(16).collect()
}

/// One node's file beside the accounts.
pub struct Comparison<'a> {
    /// That node.
    pub me: NodeId,
    /// All nodes of the cluster.
    pub members: BTreeSet<NodeId>,
    /// The cluster's.
    pub accounts: &'a Accounts,
    /// What the configuration says now.
    pub file: &'a Rules,
    /// What it said when it last took effect.
    pub configured: &'a Rules,
    /// Whether the node has an `aclfile`.
    pub has_aclfile: bool,
    /// CONFIG SET has changed `requirepass`: both have a password for `default` that the next start may not.
    pub is_password_transient: bool,
}

impl Comparison<'_> {
    /// Confirms the accounts with which the file has come to agree.
    pub fn confirmation(&self) -> AccountsChange {
        self.change(Cause::Confirm, |name, account| {
            !account.filed.contains_key(&self.me) && self.agrees(name, account)
        })
    }

    /// Passes edits on to the accounts, if `alike` nodes with this very file, this one included, are enough.
    pub fn edit(&self, alike: usize) -> AccountsChange {
        let were_loaded = self.accounts.were_just_loaded();
        self.change(Cause::Edit, |name, account| {
            // All nodes were replaced since the load, or it was an earlier version's, and no file is left that says so.
            let is_orphan = (account.is_loaded || were_loaded)
                && account.rules.is_some()
                && self.has_aclfile
                && self.accounts.loaded_among.is_disjoint(&self.members)
                && !account.filed.keys().any(|node| self.members.contains(node));
            // A file that never agreed with a command may be like this one because both are older than that.
            let unproven = self
                .members
                .iter()
                .filter(|node| !account.is_loaded && !account.filed.contains_key(node))
                .count();
            let is_carried = account.filed.contains_key(&self.me)
                && alike.saturating_sub(unproven) * 2 > self.members.len()
                || is_orphan && alike >= self.members.len();
            is_carried && self.is_in_effect(name) && !self.agrees(name, account)
        })
    }

    /// The configured users, and those taken out of the configuration, for which an account says otherwise and holds.
    pub fn overridden(&self) -> impl Iterator<Item = &String> {
        let is_overridden = |(name, account): &(&String, &Account)| {
            let is_of_a_file =
                account.since == 0 || account.is_loaded || self.file.contains_key(&to_bytes(name));
            is_of_a_file && !account.filed.contains_key(&self.me) && !self.agrees(name, account)
        };
        self.accounts.users.iter().filter(is_overridden).map(|(name, _)| name)
    }

    /// An edit counts from the next start or ACL LOAD, as in Redis.
    fn is_in_effect(&self, name: &str) -> bool {
        let digest = |users: &Rules| users.get(&to_bytes(name)).map(|rules| digest(rules));
        digest(self.file) == digest(self.configured)
    }

    fn agrees(&self, name: &str, account: &Account) -> bool {
        match (self.file.get(&to_bytes(name)), &account.rules) {
            (Some(own), Some(rules)) => {
                let rules = Vec::from_iter(rules.iter().map(|rule| to_bytes(rule)));
                *own == rules || digest(own) == digest(&rules)
            }
            (own, rules) => own.is_none() && rules.is_none(),
        }
    }

    fn change(&self, cause: Cause, is_meant: impl Fn(&str, &Account) -> bool) -> AccountsChange {
        let Accounts { revision, users, .. } = self.accounts;
        let lasting =
            users.iter().filter(|(name, _)| !self.is_password_transient || name.as_bytes() != DEFAULT);
        let meant = lasting.filter(|(name, account)| is_meant(name, account));
        let set = meant.map(|(name, account)| {
            let own = || Some(self.file.get(&to_bytes(name))?.iter().map(|rule| to_text(rule)).collect());
            (name.clone(), if cause == Cause::Confirm { account.rules.clone() } else { own() })
        });
        let filing = Some(Filing { node: self.me, cause, members: self.members.clone() });
        AccountsChange { after: *revision, set: set.collect(), filing, ..AccountsChange::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(n: u8) -> NodeId {
        NodeId::from_bytes([n; 20])
    }

    fn file(rule: &str) -> Rules {
        [("app".into(), vec![rule.into()])].into()
    }

    /// After a change that gave `app` the rule `#1`: ACL LOAD on a node, or else ACL SETUSER.
    fn accounts(loader: Option<u8>) -> Accounts {
        let filing = loader.map(|n| Filing { node: node(n), cause: Cause::Load, members: [node(n)].into() });
        let (set, mut accounts) = ([("app".into(), Some(vec!["#1".into()]))].into(), Accounts::default());
        accounts.apply(&AccountsChange { set, filing, ..AccountsChange::default() }).unwrap();
        accounts
    }

    fn on_first<'a>(accounts: &'a Accounts, file: &'a Rules) -> Comparison<'a> {
        Comparison {
            me: node(1),
            members: [1, 2, 3].map(node).into(),
            accounts,
            file,
            configured: file,
            has_aclfile: true,
            is_password_transient: false,
        }
    }

    /// The fewest nodes whose edited files change the account.
    fn needed(accounts: &Accounts) -> Option<usize> {
        (1..=3).find(|alike| !on_first(accounts, &file("#2")).edit(*alike).is_empty())
    }

    #[test]
    fn only_a_file_that_is_known_to_be_newer_changes_an_account() {
        assert_eq!(needed(&accounts(Some(1))), Some(2));
        assert_eq!(needed(&accounts(Some(2))), None, "the loader knows whether its file was edited");
        assert_eq!(needed(&accounts(Some(9))), Some(3), "all nodes are new");
        let partly_replaced = Accounts { loaded_among: [1, 9].map(node).into(), ..accounts(Some(9)) };
        assert_eq!(needed(&partly_replaced), None, "only the loader may have had the newer file");
        let mut set = accounts(None);
        assert_eq!((needed(&set), on_first(&set, &file("#2")).overridden().count()), (None, 1));
        assert!(on_first(&set, &file("#2")).confirmation().is_empty());
        for (n, wanted) in [(1, None), (2, Some(3)), (3, Some(2))] {
            let confirmation = Comparison { me: node(n), ..on_first(&set, &file("#1")) }.confirmation();
            set.apply(&confirmation).unwrap();
            assert_eq!(needed(&set), wanted);
        }
    }

    #[test]
    fn an_edit_waits_for_a_start() {
        let (accounts, edited) = (accounts(Some(9)), file("#2"));
        assert!(Comparison { configured: &file("#1"), ..on_first(&accounts, &edited) }.edit(3).is_empty());
    }
}
