//! The users of a node: who may log in, and what each may do.
//!
//! ```text
//! configuration: user lines, aclfile, requirepass ─┐
//!                                                  ├ Table ── a session's Login ── admit(user, command, arguments)
//! Accounts: what ACL SETUSER has changed since ────┘
//! ```
//!
//! A user is as the configuration says until a change names it, and again once the configuration has caught up ([`filing`]).
//! In a cluster the changes live in the metadata group and
//! reach every node; on a single node they are in memory, as in Redis. A session holds its user, and looks once a turn
//! whether the table has changed. This room doesn't know sessions, nor how a change is replicated.

pub(crate) mod absent;
pub mod admission;
mod commands;
pub(crate) mod denials;
pub mod file;
pub mod filing;
mod line;
pub mod login;
mod rule;
pub(crate) mod selector;
pub mod sight;
pub mod user;
pub(crate) mod vocabulary;
pub mod wish;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use slotcast_base::id::NodeId;
use slotcast_config::Config;
use slotcast_topology::accounts::{Account, Accounts, AccountsChange, Refusal, to_bytes, to_text};
use slotcast_topology::change::Change;
use tokio::sync::{mpsc, oneshot, watch};

use crate::shared::proposed::{Failure, Proposed};
use crate::users::denials::Denials;
use crate::users::user::User;
use crate::users::vocabulary::Vocabulary;

/// How long a change is waited for: proposing gives up by itself a little earlier.
const TIMEOUT: Duration = Duration::from_secs(6);
/// How long a change waits for this node to catch up with its cluster; then it is refused.
const CATCH_UP: Duration = Duration::from_secs(4);
/// The user that every connection begins as. It can be turned off, not deleted.
pub const DEFAULT: &[u8] = b"default";

/// Rules by name, as a file has them.
pub type Rules = BTreeMap<Vec<u8>, Vec<Vec<u8>>>;

/// See the module's documentation.
pub struct Users {
    vocabulary: &'static Vocabulary,
    /// Locked while a table is made, so that the newest facts make the last one.
    facts: Mutex<Facts>,
    table: ArcSwap<Table>,
    /// Changes with each table.
    version: AtomicU64,
    /// The revision of the accounts that the table was made from; sent with each table.
    revisions: watch::Sender<u64>,
    /// Takes changes to the metadata group; none: a single node's changes are its own.
    proposals: OnceLock<mpsc::Sender<Proposed>>,
    /// ACL LOG.
    pub denials: Mutex<Denials>,
}

/// What the table is made of.
struct Facts {
    /// What the configuration says; the default user is always there.
    configured: Rules,
    requirepass: String,
    /// CONFIG SET has changed it.
    is_password_set: bool,
    accounts: Accounts,
    /// See [`Table::is_behind`].
    is_behind: bool,
    /// This node, in a cluster.
    me: Option<NodeId>,
}

impl Facts {
    /// The revision since which this node takes a changed user from its configuration again.
    fn filed(&self, account: &Account) -> Option<u64> {
        account.filed.get(&self.me?).copied()
    }

    /// Where `accounts` newly say that this node's file agrees with them, the file has just been read and says so.
    fn take_filed(&mut self, accounts: &Accounts) {
        for (name, account) in &accounts.users {
            if self.filed(account).is_some_and(|revision| revision > self.accounts.revision) {
                match &account.rules {
                    Some(rules) => self
                        .configured
                        .insert(to_bytes(name), rules.iter().map(|rule| to_bytes(rule)).collect()),
                    None => self.configured.remove(&to_bytes(name)),
                };
            }
        }
    }
}

/// All users at one moment.
#[derive(Default)]
pub struct Table {
    /// Of the accounts it was made from.
    pub revision: u64,
    /// This node has not caught up with its cluster yet: users and passwords may have been taken away since.
    pub is_behind: bool,
    /// By name.
    pub users: BTreeMap<Vec<u8>, Known>,
}

impl Table {
    /// Each user's rules.
    pub fn rules(&self) -> impl Iterator<Item = (&Vec<u8>, &Vec<Vec<u8>>)> {
        self.users.iter().map(|(name, known)| (name, &known.rules))
    }

    /// A line a user, as a file has them.
    pub fn lines(&self) -> Vec<Vec<u8>> {
        let line = |(name, known): (&Vec<u8>, &Known)| {
            [b"user ", &name[..], b" ", &known.user.words().join(&b' ')].concat()
        };
        self.users.iter().map(line).collect()
    }
}

/// A user in the table.
#[derive(Clone, Default)]
pub struct Known {
    /// The revision that made it: a user that was deleted meanwhile is another one.
    pub since: u64,
    rules: Vec<Vec<u8>>,
    /// What it may do.
    pub user: Arc<User>,
}

impl Users {
    /// The users that the configuration names: `configured`, and the default user with `requirepass`.
    pub fn new(config: &Config, vocabulary: &'static Vocabulary, mut configured: Rules) -> Arc<Self> {
        let requirepass = config.live().requirepass.clone();
        configured.entry(DEFAULT.to_vec()).or_insert_with(|| default_rules(&requirepass, vocabulary));
        let facts = Facts {
            configured,
            requirepass,
            accounts: Accounts::default(),
            is_behind: false,
            is_password_set: false,
            me: None,
        };
        let users = Arc::new(Self {
            vocabulary,
            facts: Mutex::new(facts),
            table: ArcSwap::default(),
            version: AtomicU64::new(0),
            revisions: watch::Sender::new(0),
            proposals: OnceLock::new(),
            denials: Mutex::default(),
        });
        users.publish(&users.facts.lock());
        let changed = Arc::downgrade(&users);
        config.on_change(move |live| {
            if let Some(users) = changed.upgrade() {
                users.require(&live.requirepass);
            }
        });
        users
    }

    /// What rules can speak of.
    pub fn vocabulary(&self) -> &'static Vocabulary {
        self.vocabulary
    }

    /// The table as it is now.
    pub fn table(&self) -> Arc<Table> {
        self.table.load_full()
    }

    /// Changes whenever the table may have.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// A user by name.
    pub fn find(&self, name: &[u8]) -> Option<Known> {
        self.table.load().users.get(name).cloned()
    }

    /// Whether there is a user of this name.
    pub fn exists(&self, name: &[u8]) -> bool {
        self.table.load().users.contains_key(name)
    }

    /// From now on changes go to the metadata group, of which nothing is known yet.
    pub fn replicate(&self, me: NodeId, proposals: mpsc::Sender<Proposed>) {
        self.facts.lock().me = Some(me);
        // It is set once, when the node starts.
        let _ = self.proposals.set(proposals);
        self.adopt(&Accounts::default(), true);
    }

    /// Waits until the table [is not behind](Table::is_behind); false: it still is.
    pub async fn catch_up(&self) -> bool {
        let mut revisions = self.revisions.subscribe();
        let caught_up = revisions.wait_for(|_| !self.table.load().is_behind);
        tokio::time::timeout(CATCH_UP, caught_up).await.is_ok()
    }

    /// Whether they do.
    pub fn are_replicated(&self) -> bool {
        self.proposals.get().is_some()
    }

    /// Changes with each table, and when the file was saved.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.revisions.subscribe()
    }

    /// ACL SAVE has written the file.
    pub fn note_saved(&self) {
        self.revisions.send_modify(|_| ());
    }

    /// What the configuration said when it last took effect.
    pub fn configured(&self) -> Rules {
        self.facts.lock().configured.clone()
    }

    /// Whether a change outranks what the configuration says of this user.
    pub fn is_overridden(&self, name: &[u8]) -> bool {
        let facts = self.facts.lock();
        facts.accounts.users.get(&to_text(name)).is_some_and(|account| facts.filed(account).is_none())
    }

    /// Whether this node follows a file that says otherwise than the account. Either may be the outdated one.
    fn is_in_dispute(&self, name: &[u8]) -> bool {
        let facts = self.facts.lock();
        let account =
            facts.accounts.users.get(&to_text(name)).filter(|account| facts.filed(account).is_some());
        // CONFIG SET requirepass changes `default` here, and never its account.
        let is_own = name == DEFAULT && facts.is_password_set;
        account.filter(|_| !is_own).is_some_and(|account| {
            let agreed = account
                .rules
                .as_ref()
                .map(|rules| BTreeSet::from_iter(rules.iter().map(|rule| to_bytes(rule))));
            agreed != facts.configured.get(name).map(|rules| rules.iter().cloned().collect())
        })
    }

    /// The users here, and those that only this node's edited configuration lacks.
    fn names_in_cluster(&self) -> BTreeSet<Vec<u8>> {
        let facts = self.facts.lock();
        let living = facts.accounts.users.iter().filter(|(_, account)| account.rules.is_some());
        living.map(|(name, _)| to_bytes(name)).chain(self.table().users.keys().cloned()).collect()
    }

    /// Whether a change has named this user.
    pub fn is_changed(&self, name: &[u8]) -> bool {
        self.facts.lock().accounts.users.contains_key(&to_text(name))
    }

    /// The default user as it is when nothing is said of it.
    pub fn plain_default(&self) -> Vec<Vec<u8>> {
        default_rules(&self.facts.lock().requirepass, self.vocabulary)
    }

    /// Brings a change into the metadata group's log and waits until it holds here too.
    pub async fn propose(&self, change: AccountsChange) -> Result<(), Failure> {
        let unknown = |why: &str| Failure::Unknown(why.to_owned());
        let Some(proposals) = self.proposals.get() else {
            return Err(unknown("this node cannot propose it"));
        };
        let mut revisions = self.revisions.subscribe();
        let (done, answer) = oneshot::channel();
        let proposed = Proposed { change: Change::Accounts(change.clone()), done };
        proposals.try_send(proposed).map_err(|_| unknown("too many changes are under way"))?;
        let applied = async {
            answer.await.map_err(|_| unknown("this node stops"))?.map_err(Failure::Unknown)?;
            // Every change before it in the log reaches this node first, and one of them has come after `change.after`.
            let _ = revisions.wait_for(|revision| *revision > change.after).await;
            if self.holds(&change) { Ok(()) } else { Err(Failure::Overtaken) }
        };
        tokio::time::timeout(TIMEOUT, applied)
            .await
            .unwrap_or_else(|_| Err(unknown("it has not arrived here")))
    }

    /// Whether the users are as a change wants them.
    fn holds(&self, change: &AccountsChange) -> bool {
        let facts = self.facts.lock();
        let known = &facts.accounts.users;
        // Equal rules are not enough: nodes may be following their own files instead.
        let is_applied = |account: &Account| match change.filing {
            Some(_) => facts.filed(account) > Some(change.after),
            None => account.filed.values().all(|revision| *revision > change.after),
        };
        change.forget.iter().all(|name| !known.contains_key(name))
            && change.set.iter().all(|(name, rules)| {
                known.get(name).is_some_and(|account| account.rules == *rules && is_applied(account))
            })
    }

    /// Whether a configuration may name a user, so that deleting it has to be remembered.
    pub fn is_configured(&self, name: &[u8]) -> bool {
        let facts = self.facts.lock();
        let is_in_a_file = |account: &Account| account.is_loaded || !account.filed.is_empty();
        facts.configured.contains_key(name)
            || facts.accounts.users.get(&to_text(name)).is_some_and(is_in_a_file)
    }

    /// `requirepass` has another value: the default user's password is that, whatever it was.
    fn require(&self, password: &str) {
        let mut facts = self.facts.lock();
        if facts.requirepass == password {
            return;
        }
        facts.requirepass = password.to_owned();
        facts.is_password_set = true;
        if let Some(rules) = facts.configured.get_mut(DEFAULT) {
            *rules = with_password(rules, password, self.vocabulary);
        }
        // In a cluster the password of a default user that was changed is the cluster's: CONFIG SET refuses this one.
        let own = !self.are_replicated();
        let changed =
            facts.accounts.users.get_mut(&to_text(DEFAULT)).and_then(|account| account.rules.as_mut());
        if let Some(rules) = changed.filter(|_| own) {
            let before: Vec<Vec<u8>> = rules.iter().map(|rule| to_bytes(rule)).collect();
            let now = with_password(&before, password, self.vocabulary);
            *rules = now.iter().map(|rule| to_text(rule)).collect();
        }
        self.publish(&facts);
    }

    /// Applies a change here (single-node mode).
    pub fn apply(&self, change: &AccountsChange) -> Result<(), Refusal> {
        let mut facts = self.facts.lock();
        facts.accounts.apply(change)?;
        self.publish(&facts);
        Ok(())
    }

    /// Whether there is room for a change.
    pub fn has_room(&self, change: &AccountsChange) -> bool {
        self.facts.lock().accounts.clone().apply(change) != Err(Refusal::TooMuch)
    }

    /// Takes over what the metadata group says; whether that is anything new.
    pub fn adopt(&self, accounts: &Accounts, is_behind: bool) -> bool {
        let mut facts = self.facts.lock();
        let changed = facts.accounts != *accounts || facts.is_behind != is_behind;
        if changed {
            // What the log replays was said of the file before this start.
            if !facts.is_behind {
                facts.take_filed(accounts);
            }
            (facts.accounts, facts.is_behind) = (accounts.clone(), is_behind);
            self.publish(&facts);
        }
        changed
    }

    fn publish(&self, facts: &Facts) {
        let before = self.table.load_full();
        let mut users = BTreeMap::new();
        let mut put = |name: Vec<u8>, since: u64, rules: Vec<Vec<u8>>| {
            let same = before.users.get(&name).filter(|known| known.since == since && known.rules == rules);
            let known = same.cloned().unwrap_or_else(|| self.recall(&name, since, rules));
            users.insert(name, known);
        };
        for (name, rules) in &facts.configured {
            if !facts.accounts.users.contains_key(&to_text(name)) {
                put(name.clone(), 0, rules.clone());
            }
        }
        for (name, account) in &facts.accounts.users {
            if facts.filed(account).is_some() {
                if let Some(rules) = facts.configured.get(&to_bytes(name)) {
                    put(to_bytes(name), account.since, rules.clone());
                }
            } else if let Some(rules) = &account.rules {
                put(to_bytes(name), account.since, rules.iter().map(|rule| to_bytes(rule)).collect());
            }
        }
        let table = Table { revision: facts.accounts.revision, is_behind: facts.is_behind, users };
        self.table.store(Arc::new(table));
        self.version.fetch_add(1, Ordering::Release);
        self.revisions.send_replace(facts.accounts.revision);
    }

    fn recall(&self, name: &[u8], since: u64, rules: Vec<Vec<u8>>) -> Known {
        let user = User::recall(&rules, self.vocabulary).unwrap_or_else(|error| {
            let name = String::from_utf8_lossy(name);
            tracing::error!(
                "user '{name}' cannot log in: this version does not understand its rules: {}",
                error.text()
            );
            User::default()
        });
        Known { since, rules, user: Arc::new(user) }
    }
}

/// May do everything, with `requirepass`.
fn default_rules(requirepass: &str, vocabulary: &Vocabulary) -> Vec<Vec<u8>> {
    let everything = [&b"on"[..], b"~*", b"&*", b"+@all"].map(<[u8]>::to_vec);
    with_password(&everything, requirepass, vocabulary)
}

/// A user's rules with another password (empty: none is asked).
fn with_password(rules: &[Vec<u8>], password: &str, vocabulary: &Vocabulary) -> Vec<Vec<u8>> {
    let secret = if password.is_empty() { b"nopass".to_vec() } else { [b">", password.as_bytes()].concat() };
    let user = User::recall(rules, vocabulary).unwrap_or_default();
    user.with([b"resetpass", &secret[..]], vocabulary).map_or_else(|_| rules.to_vec(), |user| user.words())
}
