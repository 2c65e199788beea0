//! Who a connection is: its user, as long as that is the one it logged in as.

use std::sync::Arc;

use crate::users::user::{User, hash};
use crate::users::{DEFAULT, Known, Users};

/// The user that a connection acts as. A clone shares the name and the rights.
#[derive(Clone)]
pub struct Login {
    name: Arc<[u8]>,
    /// [`Known::since`].
    since: u64,
    user: Arc<User>,
    /// It has given a password, or none was needed when it connected.
    authenticated: bool,
    /// Of the table it was looked up in.
    version: u64,
    unlimited: bool,
    early: Option<Early>,
}

/// How somebody came in while the node's users [were behind](crate::users::Table::is_behind) the cluster's.
#[derive(Clone)]
enum Early {
    WithoutPassword,
    /// Its hash.
    WithPassword(Box<str>),
}

/// The user is gone, or had lost the password before it was given here: the connection closes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gone;

impl Login {
    /// A new connection: the default user, which may have to say a password first.
    pub fn begin(users: &Users) -> Self {
        let (version, table) = (users.version(), users.table());
        let known = table.users.get(DEFAULT).cloned().unwrap_or_default();
        let authenticated = is_free(&known.user);
        let early = table.is_behind.then_some(Early::WithoutPassword);
        Self { early, ..Self::new(DEFAULT, known, authenticated, version) }
    }

    /// Checks a name and a password.
    pub fn with_password(users: &Users, name: &[u8], password: &[u8]) -> Option<Self> {
        let (version, table) = (users.version(), users.table());
        let known = table.users.get(name).filter(|known| known.user.accepts(password))?;
        let early = table.is_behind.then(|| Early::WithPassword(hash(password).into()));
        Some(Self { early, ..Self::new(name, known.clone(), true, version) })
    }

    /// The only user of the Sentinel port. It is not among the node's users: that port's command table limits it.
    pub(crate) fn at_sentinel(authenticated: bool) -> Self {
        Self { unlimited: authenticated, ..Self::new(DEFAULT, Known::default(), authenticated, 0) }
    }

    /// Checks a name and a password against `sentinel-password`. Hashes are compared, so the time taken tells nothing.
    pub(crate) fn with_sentinel_password(known: &[String], name: &[u8], password: &[u8]) -> Option<Self> {
        let given = hash(password);
        let is_right = known.is_empty() || known.iter().any(|known| hash(known.as_bytes()) == given);
        (name == DEFAULT && is_right).then(|| Self::at_sentinel(true))
    }

    /// A user who has logged in at another node.
    pub fn vouched_for(users: &Users, name: &[u8]) -> Option<Self> {
        let (version, table) = (users.version(), users.table());
        Some(Self::new(name, table.users.get(name).filter(|_| !table.is_behind)?.clone(), true, version))
    }

    fn new(name: &[u8], known: Known, authenticated: bool, version: u64) -> Self {
        let unlimited = authenticated && known.user.is_unlimited();
        Self {
            name: name.into(),
            since: known.since,
            user: known.user,
            authenticated,
            version,
            unlimited,
            early: None,
        }
    }

    /// Whether the table of users has changed since it was looked into.
    #[inline]
    pub fn is_outdated(&self, users: &Users) -> bool {
        self.version != users.version()
    }

    /// Looks the user up again: what it may do now holds from here on. An early login is checked again once the node has
    /// caught up, and not before: the tables in between are old ones, which may refuse a password that is right.
    pub fn renew(&mut self, users: &Users) -> Result<(), Gone> {
        let (version, table) = (users.version(), users.table());
        let name = self.name.clone();
        let mut known =
            table.users.get(&*name).filter(|known| known.since == self.since || *name == *DEFAULT);
        let (mut authenticated, mut early) = (self.authenticated, self.early.take());
        if table.is_behind && !authenticated {
            // The next lines may let it in.
            early = Some(Early::WithoutPassword);
        }
        // What only this node's configuration has changed leaves in who is in, as ever.
        match early.take_if(|_| !table.is_behind).filter(|_| users.is_changed(&name)) {
            Some(Early::WithPassword(hash)) => known = known.filter(|known| known.user.accepts_hash(&hash)),
            // It is not closed, as it may be about to say a password.
            Some(Early::WithoutPassword) => authenticated = false,
            None => {}
        }
        let authenticated =
            known.is_some_and(|known| authenticated || (*name == *DEFAULT && is_free(&known.user)));
        *self =
            Self { early, ..Self::new(&name, known.cloned().unwrap_or_default(), authenticated, version) };
        known.map(drop).ok_or(Gone)
    }

    /// Whether it may do everything, and nothing has to be asked.
    #[inline]
    pub fn is_unlimited(&self) -> bool {
        self.unlimited
    }

    /// Whether it has said who it is, or need not.
    pub fn is_authenticated(&self) -> bool {
        self.authenticated
    }

    /// The user's name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// What it may do.
    pub fn user(&self) -> &Arc<User> {
        &self.user
    }
}

/// Whether connections need no password to be this user.
fn is_free(user: &User) -> bool {
    user.is_enabled() && user.is_open()
}
