//! A session and what its user may do: logging in, looking again when rights have changed, asking before each request.

use std::sync::Arc;

use slotcast_command::access::rights::{Denied, Rights};
use slotcast_command::error::CommandError;
use slotcast_command::spec::Command;
use slotcast_wire::args::Args;

use crate::Session;
use crate::context::Context;
use crate::entry::Entry;
use crate::pubsub::registry::Kind;
use crate::shared::client_line::line;
use crate::state::tracking::Scope;
use crate::table::entry_of;
use crate::users::admission::{admit, may_hear};
use crate::users::denials::{Denial, MAX_OBJECT};
use crate::users::login::Login;

/// The answer to who has not said who it is.
pub const NO_AUTH: CommandError = CommandError::text("NOAUTH Authentication required.");
const WRONG_PASSWORD: CommandError =
    CommandError::text("WRONGPASS invalid username-password pair or user is disabled.");

impl Session {
    /// AUTH and HELLO AUTH; `command` is the word that asked.
    pub fn log_in(
        &mut self,
        context: &Context,
        command: &[u8],
        name: &[u8],
        password: &[u8],
    ) -> Result<(), CommandError> {
        let login = if self.port.sentinel {
            Login::with_sentinel_password(&context.config.startup.sentinel_password, name, password)
        } else {
            Login::with_password(&context.users, name, password)
        };
        match login {
            Some(login) => {
                self.become_user(login);
                self.make_known(context);
                Ok(())
            }
            None => {
                let object = if self.port.sentinel { b"sentinel" } else { command };
                self.note_denial(context, self.place(), "auth", object, name);
                Err(WRONG_PASSWORD)
            }
        }
    }

    /// Goes on as this user.
    pub fn become_user(&mut self, login: Login) {
        self.client.profile.lock().user = String::from_utf8_lossy(login.name()).into_owned();
        self.login = login;
    }

    /// Lets what was changed about its user hold from here on. One whose user is gone, or that listens to what it may not
    /// hear any more, closes.
    #[inline]
    pub fn renew_rights(&mut self, context: &Context) {
        if self.login.is_outdated(&context.users) {
            self.look_again(context);
        }
    }

    #[cold]
    fn look_again(&mut self, context: &Context) {
        let was_in = self.login.is_authenticated();
        if self.login.renew(&context.users).is_err() || !self.may_go_on_listening() {
            self.client.kill();
        } else if was_in && !self.login.is_authenticated() {
            context.clients.distrust(&self.client);
        }
        self.make_known(context);
    }

    /// Keeps its place among the connections from here on, if it has said who it is or need not.
    pub fn make_known(&self, context: &Context) {
        // An open Sentinel port must not keep clients out of the other ports.
        let gives_way = self.port.sentinel && context.config.startup.sentinel_password.is_empty();
        if self.login.is_authenticated() && !gives_way {
            context.clients.recognise(self.client.id);
        }
    }

    fn may_go_on_listening(&self) -> bool {
        if !self.login.is_authenticated() {
            return self.subscriptions.is_empty()
                && !self.tracking.on
                && self.following.is_none()
                && !self.monitors;
        }
        let user = self.login.user();
        let admits = |kind, name: &[u8]| {
            user.selectors().any(|selector| selector.admits_channel(name, kind == Kind::Pattern))
        };
        let subscriptions = [Kind::Channel, Kind::Pattern, Kind::Shard];
        let subscribed = || {
            subscriptions
                .iter()
                .all(|kind| self.subscriptions.list(*kind).iter().all(|name| admits(*kind, name)))
        };
        let broadcast = self.tracking.on && self.tracking.scope == Scope::Broadcast;
        let tracked = || !broadcast || self.hears(&self.tracking.prefixes.iter().collect::<Vec<_>>());
        let followed = || {
            self.following
                .as_ref()
                .is_none_or(|following| self.hears(&following.feed.wishes().interest.prefixes))
        };
        let monitored =
            || !self.monitors || user.selectors().any(|selector| selector.admits_command("monitor", None));
        user.is_unlimited() || (subscribed() && tracked() && followed() && monitored())
    }

    /// Whether it may learn of each key that begins in one of these ways (none: in any way) that it changes.
    fn hears(&self, prefixes: &[impl AsRef<[u8]>]) -> bool {
        let user = self.login.user();
        let all = prefixes.is_empty().then_some(&b""[..]);
        self.login.is_authenticated()
            && prefixes.iter().map(AsRef::as_ref).chain(all).all(|prefix| may_hear(user, prefix))
    }

    /// The same, as a request's answer. Such streams tell the names of keys that were never read.
    pub fn check_hearing(
        &self,
        context: &Context,
        prefixes: &[impl AsRef<[u8]>],
    ) -> Result<(), CommandError> {
        if self.login.is_unlimited() || self.hears(prefixes) {
            return Ok(());
        }
        let prefix = prefixes.first().map_or(&b""[..], AsRef::as_ref);
        self.note_denial(context, self.place(), "key", &[prefix, b"*"].concat(), self.login.name());
        Err(Denied::Key(0).error(""))
    }

    /// Asks for a request; notes it if it is denied (ACL LOG).
    pub fn admit(&self, context: &Context, entry: &Entry, args: Args<'_>) -> Result<(), Denied> {
        self.admit_in(context, self.place(), entry, args)
    }

    /// Where it is now, as ACL LOG names it.
    fn place(&self) -> &'static str {
        if self.transaction.is_open() { "multi" } else { "toplevel" }
    }

    fn admit_in(
        &self,
        context: &Context,
        place: &'static str,
        entry: &Entry,
        args: Args<'_>,
    ) -> Result<(), Denied> {
        let admitted = self.admits(entry, args);
        if let Err(denied) = admitted {
            let (reason, object) = match denied {
                Denied::Command => ("command", entry.name.as_bytes()),
                Denied::Key(at) => ("key", args.at(at)),
                Denied::Channel(at) => ("channel", args.at(at)),
            };
            self.note_denial(context, place, reason, object, self.login.name());
        }
        admitted
    }

    /// Asks again for a request that was queued in a transaction.
    pub fn admit_queued(&self, context: &Context, entry: &Entry, args: Args<'_>) -> Result<(), Denied> {
        self.admit_in(context, "multi", entry, args)
    }

    /// Asks for a command that a script calls.
    pub fn admit_in_script(&self, context: &Context, entry: &Entry, args: Args<'_>) -> Result<(), Denied> {
        self.admit_in(context, "lua", entry, args)
    }

    /// The same without a note.
    pub fn admits(&self, entry: &Entry, args: Args<'_>) -> Result<(), Denied> {
        if self.login.is_unlimited() {
            return Ok(());
        }
        admit(self.login.user(), entry.name, entry.command, args)
    }

    /// Asks again, by the users as they are now, for a request that has waited.
    pub fn admit_again(&mut self, context: &Context, args: Args<'_>) -> Result<(), CommandError> {
        self.renew_rights(context);
        if !self.login.is_authenticated() {
            return Err(NO_AUTH);
        }
        let entry = entry_of(args)?;
        self.admits(entry, args).map_err(|denied| denied.error(entry.name))
    }

    /// What a command's script may call ([`permit`](slotcast_command::access::permit)); none: everything, or it runs no script.
    #[inline]
    pub fn permit(&self, command: &Command) -> Option<Arc<[u8]>> {
        if self.login.is_unlimited() || !command.runs_scripts() {
            return None;
        }
        self.login.user().permit()
    }

    fn note_denial(
        &self,
        context: &Context,
        place: &'static str,
        reason: &'static str,
        object: &[u8],
        name: &[u8],
    ) {
        let client = line(&self.client, context.clock.now()).trim_end().to_owned();
        context.note_denial(place, reason, object, name, client);
    }
}

impl Context {
    /// Notes for ACL LOG that `name` was not allowed something; `client`: who that was, as CLIENT LIST shows it.
    pub fn note_denial(
        &self,
        place: &'static str,
        reason: &'static str,
        object: &[u8],
        name: &[u8],
        client: String,
    ) {
        let kept = |bytes: &[u8]| bytes[..bytes.len().min(MAX_OBJECT)].to_vec();
        let denial = Denial {
            count: 0,
            reason,
            context: place,
            object: kept(object),
            username: kept(name),
            id: 0,
            created: 0,
            updated: self.clock.now(),
            client,
        };
        self.users.denials.lock().note(denial, self.config.live().acllog_max_len);
    }
}
