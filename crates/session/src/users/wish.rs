//! What ACL SETUSER, DELUSER and LOAD want: worked out against the users as they are now, and again if they have changed
//! before it is applied.

use slotcast_command::error::CommandError;
use slotcast_topology::accounts::{AccountsChange, Filing, MAX_ACCOUNTS, MAX_BYTES, to_text};
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::users::user::{User, join_selectors};
use crate::users::{DEFAULT, Rules, Users};

/// Bytes of one user's rules. Each of its requests may have to look at all of them.
const MAX_RULES: usize = 64 << 10;

/// Adding rules to either form of the user could spread a revoked password.
const IN_DISPUTE: CommandError = CommandError::text(
    "ERR The nodes' files differ about this user: restart the remaining nodes, send ACL LOAD, or begin the rules with reset",
);

/// See the module's documentation.
pub enum Wish {
    /// ACL SETUSER.
    Set {
        /// Whom.
        name: Vec<u8>,
        /// Further rules.
        rules: Vec<Vec<u8>>,
        /// A user that is made may use all channels.
        all_channels: bool,
    },
    /// ACL DELUSER.
    Delete(Vec<Vec<u8>>),
    /// ACL LOAD: these and no others.
    Replace(Rules, Option<Filing>),
}

impl Wish {
    /// Reads the rules of ACL SETUSER.
    pub fn set(name: &[u8], rules: Args<'_>, all_channels: bool) -> Result<Self, CommandError> {
        let rules = join_selectors(rules.iter()).map_err(|word| {
            let word = String::from_utf8_lossy(word);
            CommandError(format!("ERR Unmatched parenthesis in acl selector starting at '{word}'.").into())
        })?;
        Ok(Self::Set { name: name.to_vec(), rules, all_channels })
    }

    /// The change that fulfils it. Passwords are hashes in it.
    pub fn change(&self, users: &Users) -> Result<AccountsChange, CommandError> {
        let table = users.table();
        let mut change = AccountsChange { after: table.revision, ..AccountsChange::default() };
        match self {
            Self::Set { name, rules, all_channels } => {
                let resets = rules.first().is_some_and(|rule| rule.eq_ignore_ascii_case(b"reset"));
                if users.is_in_dispute(name) && !resets {
                    return Err(IN_DISPUTE);
                }
                let known = table.users.get(name).map(|known| known.user.clone());
                let user = known
                    .as_ref()
                    .map_or_else(|| User::new(*all_channels), |user| user.beginning_with(*all_channels));
                let user = user.with(rules.iter().map(Vec::as_slice), users.vocabulary()).map_err(
                    |(rule, why)| {
                        let rule = String::from_utf8_lossy(rule);
                        CommandError(
                            format!("ERR Error in ACL SETUSER modifier '{rule}': {}", why.text()).into(),
                        )
                    },
                )?;
                let rules = user.words();
                if known.is_none() {
                    change.made.insert(to_text(name));
                }
                if rules.iter().map(Vec::len).sum::<usize>() > MAX_RULES {
                    return Err(CommandError(
                        format!("ERR The rules of a user may take {MAX_RULES} bytes").into(),
                    ));
                }
                put(&mut change, name, &rules);
            }
            Self::Delete(names) => {
                let all = users.names_in_cluster();
                let known = names.iter().filter(|name| all.contains(*name));
                known.for_each(|name| delete(&mut change, users, name));
            }
            Self::Replace(rules, filing) => {
                change.filing.clone_from(filing);
                let all = users.names_in_cluster();
                let gone = all.iter().filter(|name| !rules.contains_key(*name));
                gone.for_each(|name| match &name[..] {
                    DEFAULT => put(&mut change, name, &users.plain_default()),
                    _ => delete(&mut change, users, name),
                });
                let made = rules.keys().filter(|name| !all.contains(*name));
                change.made = made.map(|name| to_text(name)).collect();
                rules.iter().for_each(|(name, rules)| put(&mut change, name, rules));
            }
        }
        if !users.has_room(&change) {
            return Err(CommandError(
                format!(
                    "ERR At most {MAX_ACCOUNTS} users can be made, with rules of {MAX_BYTES} bytes together"
                )
                .into(),
            ));
        }
        Ok(change)
    }

    /// Answers that it is fulfilled.
    pub fn confirm(&self, change: &AccountsChange, reply: &mut Reply<'_>) {
        match self {
            Self::Set { .. } | Self::Replace(..) => reply.ok(),
            Self::Delete(_) => reply.integer((change.set.len() + change.forget.len()) as i64),
        }
    }
}

fn put(change: &mut AccountsChange, name: &[u8], rules: &[Vec<u8>]) {
    change.set.insert(to_text(name), Some(rules.iter().map(|rule| to_text(rule)).collect()));
}

/// What a configuration names has to be remembered as deleted.
fn delete(change: &mut AccountsChange, users: &Users, name: &[u8]) {
    if users.is_configured(name) {
        change.set.insert(to_text(name), None);
    } else {
        change.forget.insert(to_text(name));
    }
}
