//! What the user who looks at the console may see, and how clients' bytes are shown to it.

use std::fmt::Write;

use slotcast_base::metrics::slow::{MOST_ARGUMENTS, MOST_BYTES};
use slotcast_session::table::{entry_of, find};
use slotcast_session::users::admission::admit;
use slotcast_session::users::sight::Sight;
use slotcast_session::users::user::User;
use slotcast_wire::args::OwnedArgs;

/// A user who has logged in.
pub struct Viewer<'u> {
    /// Its name.
    pub name: &'u [u8],
    /// Its rights.
    pub user: &'u User,
    /// The key names that it is shown.
    pub sight: Sight<'u>,
}

/// Whether a user may send this request.
pub fn may_send(user: &User, words: &[&str]) -> bool {
    let request: OwnedArgs = words.iter().collect();
    let args = request.as_args();
    entry_of(args).is_ok_and(|entry| admit(user, entry.name, entry.command, args).is_ok())
}

impl Viewer<'_> {
    /// A request of the slow log, and whether its arguments are withheld.
    pub fn request(&self, args: &[Vec<u8>]) -> (Vec<String>, bool) {
        let shown = match self.sight.sees_all(b"") || self.sees_all_keys_of(args) {
            true => args.len(),
            false => command_words(args),
        };
        (args.iter().take(shown).map(|arg| text(arg)).collect(), shown < args.len())
    }

    /// False if that cannot be told: of a request that was shortened, and of those that may name keys elsewhere than at
    /// their keys' positions (KEYS, a script's arguments, SORT's patterns).
    fn sees_all_keys_of(&self, args: &[Vec<u8>]) -> bool {
        let request: OwnedArgs = args.iter().collect();
        let request = request.as_args();
        let Some(entry) = (!args.is_empty()).then(|| entry_of(request).ok()).flatten() else { return false };
        let command = entry.command;
        let keys = command.key_positions(request).unwrap_or_default();
        let sees = |key: &[u8]| key.len() <= MOST_BYTES && self.sight.sees(key);
        args.len() < MOST_ARGUMENTS
            && entry.session.is_none()
            && !command.runs_scripts()
            && command.names_by_content(request).is_none()
            && !keys.is_empty()
            && keys.iter().all(|at| request.get(*at as usize).is_some_and(sees))
    }
}

/// How many of a request's first words name its command.
fn command_words(args: &[Vec<u8>]) -> usize {
    let subcommand = || find(args.first()?)?.subcommand(args.get(1)?);
    if subcommand().is_some() { 2 } else { 1 }
}

/// Bytes as text in which all of them can be seen: invalid UTF-8, controls and invisible characters are escaped.
pub fn text(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text += &chunk.valid().escape_debug().to_string().replace("\\\"", "\"").replace("\\'", "'");
        chunk.invalid().iter().for_each(|byte| _ = write!(text, "\\x{byte:02x}"));
    }
    text
}

#[cfg(test)]
mod tests {
    use slotcast_base::metrics::slow::shortened;
    use slotcast_session::table::vocabulary;

    use super::*;

    #[test]
    fn every_byte_can_be_seen() {
        assert_eq!(text("<b>\"é\" 'ключ'".as_bytes()), "<b>\"é\" 'ключ'");
        assert_eq!(text(b"a\xff\n\\\"\xe2\x80\xae"), r#"a\xff\n\\"\u{202e}"#);
    }

    #[test]
    fn arguments_are_withheld_unless_all_keys_in_them_may_be_read() {
        let rules = ["+@all", "~a*", "~*s)"].map(str::as_bytes);
        let user = User::new(false).with(rules, vocabulary()).expect("good rules");
        let viewer = Viewer { name: b"u", user: &user, sight: Sight::of(&user) };
        for (request, shown) in [
            ("GET a", 2),
            ("MSET a 1 a2 2", 5),
            ("MSET a 1 b 2", 1),
            ("KEYS b*", 1),
            ("EVAL return 1 a b", 1),
            ("SORT a BY b*", 1),
            ("OBJECT ENCODING b", 2),
            ("ACL DRYRUN u GET b", 2),
            (&format!("GET {}", "b".repeat(200)), 1),
            (&format!("MGET{}", " a".repeat(40)), 1),
        ] {
            let args = shortened(request.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
            let (words, is_withheld) = viewer.request(&args);
            assert_eq!((words.len(), is_withheld), (shown, shown < args.len()), "{request}");
        }
    }
}
