//! Users as text: the lines of an `aclfile`, and the `user` lines of the configuration.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;

use parking_lot::Mutex;
use slotcast_base::durable;
use slotcast_config::setting::PubsubDefault;
use slotcast_config::{Config, encoding};
use tracing::warn;

use crate::users::rule::RuleError;
use crate::users::user::{User, join_selectors};
use crate::users::vocabulary::Vocabulary;
use crate::users::{DEFAULT, Rules, Table, line};

/// The users that the configuration names. `Err`: why the node cannot start with them.
pub fn configured(config: &Config, vocabulary: &Vocabulary) -> Result<Rules, String> {
    let users = named(config, vocabulary)?;
    let default = users.get(DEFAULT).and_then(|rules| User::recall(rules, vocabulary).ok());
    let is_free =
        default.map_or(config.live().requirepass.is_empty(), |user| user.is_enabled() && user.is_open());
    let open = config.startup.bind.iter().find(|bind| bind.is_open());
    match open.filter(|_| is_free && config.startup.protected_mode) {
        None => Ok(users),
        Some(open) => Err(format!(
            "bind {open} opens this node to other machines, and its user default needs no password: give it one, or set \
             protected-mode no if the network is closed"
        )),
    }
}

/// The same, read anew and without regard to `protected-mode`.
pub fn named(config: &Config, vocabulary: &Vocabulary) -> Result<Rules, String> {
    let (lines, file) = (&config.startup.users, &config.startup.aclfile);
    if !file.is_empty() {
        if !lines.is_empty() {
            return Err(
                "users are either in the aclfile or in user lines of the configuration, not in both".into()
            );
        }
        let text = std::fs::read(file).map_err(|error| format!("aclfile {file}: {error}"))?;
        return parse(config, &text, vocabulary);
    }
    let (mut users, reader) = (Rules::new(), Reader::new(config, vocabulary));
    for line in lines {
        let (name, rules) = reader.user_line(line)?;
        if users.insert(name.into(), rules).is_some() {
            return Err(format!("user '{name}': a user can only be defined once"));
        }
    }
    Ok(users)
}

/// Reads the text of the `aclfile`; `Err`: all that is wrong with it, in Redis's words.
pub fn parse(config: &Config, text: &[u8], vocabulary: &Vocabulary) -> Result<Rules, String> {
    let (file, reader) = (&config.startup.aclfile, Reader::new(config, vocabulary));
    let (mut users, mut errors) = (Rules::new(), String::new());
    for (number, line) in (1..).zip(encoding::lines(text).map_err(|why| format!("{file}: {why}. "))?) {
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        if std::str::from_utf8(&line).is_err() {
            warn!(
                "{file}:{number} is not UTF-8: clients have to send its name, passwords and keys in the same encoding"
            );
        }
        let cause = encoding::lookalike(&line).map_or_else(String::new, |cause| format!(" ({cause})"));
        match reader.file_line(&line) {
            None => {
                errors += &format!(
                    "{file}:{number} should start with user keyword followed by the username{cause}. "
                )
            }
            Some((name, _)) if users.contains_key(&name) => {
                let name = String::from_utf8_lossy(&name);
                errors += &format!("WARNING: Duplicate user '{name}' found on line {number}. ");
            }
            Some((name, Ok(rules))) => {
                if !cause.is_empty() {
                    warn!("{file}:{number} may not mean what it seems to{cause}");
                }
                users.insert(name, rules);
            }
            Some((_, Err(why))) => errors += &format!("{file}:{number}: {why}{cause}. "),
        }
    }
    if errors.is_empty() { Ok(users) } else { Err(errors) }
}

/// A user's rules as they are kept, or what is wrong with them.
type Read = Result<Vec<Vec<u8>>, String>;

/// Makes users of words.
struct Reader<'a> {
    vocabulary: &'a Vocabulary,
    /// `acl-pubsub-default`
    all_channels: bool,
}

impl<'a> Reader<'a> {
    fn new(config: &Config, vocabulary: &'a Vocabulary) -> Self {
        Self { vocabulary, all_channels: config.live().acl_pubsub_default == PubsubDefault::AllChannels }
    }

    /// The name and the rules of a `user` line. Several rules may stand in one pair of quotes, and so may a password with blanks.
    fn user_line<'l>(&self, line: &'l [String]) -> Result<(&'l str, Vec<Vec<u8>>), String> {
        let is_phrase = |word: &String| word.starts_with(['>', '<']) && word.contains(' ');
        let words = |keeps_phrases: bool| {
            let split = move |word: &'l String| {
                word.splitn(if keeps_phrases && is_phrase(word) { 1 } else { usize::MAX }, ' ')
            };
            line.iter().flat_map(split)
        };
        let name = words(false).next().unwrap_or_default();
        let rules = |keeps_phrases| self.rules(words(keeps_phrases).skip(1).map(str::as_bytes));
        let apart = rules(false).inspect(|_| {
            if line.iter().any(is_phrase) {
                warn!("user '{name}': rules follow a password within its quotes; if they are part of it, give its #hash");
            }
        });
        Ok((name, apart.or_else(|_| rules(true)).map_err(|why| format!("user '{name}': {why}"))?))
    }

    /// The name and the rules of a file's line; `None`: it is no user's.
    fn file_line(&self, line: &[u8]) -> Option<(Vec<u8>, Read)> {
        if let Some([keyword, name, rules @ ..]) = line::quoted_words(line).as_deref() {
            let user = User::recall(rules, self.vocabulary).map_err(|why| why.text().to_owned());
            return (keyword == b"user").then(|| (name.clone(), user.map(|user| user.words())));
        }
        let read = |blanks: &[u8]| match &line::plain_words(line, blanks)[..] {
            [keyword, name, rules @ ..] if keyword.eq_ignore_ascii_case(b"user") => {
                Some((name.to_vec(), self.rules(rules.iter().copied())))
            }
            _ => None,
        };
        // To Redis a tab is part of a password.
        let is_good = |(_, rules): &(Vec<u8>, Read)| rules.is_ok();
        let usual = read(b" \t")?;
        Some(if is_good(&usual) { usual } else { read(b" ").filter(is_good).unwrap_or(usual) })
    }

    /// The rules of a user that begins with none.
    fn rules<'r>(&self, words: impl Iterator<Item = &'r [u8]>) -> Read {
        let rules = join_selectors(words).map_err(|_| "Unmatched parenthesis in selector definition")?;
        let made =
            |all_channels| User::new(all_channels).with(rules.iter().map(Vec::as_slice), self.vocabulary);
        // A user that names its channels has those.
        let user = made(self.all_channels).or_else(|_| made(false));
        user.map(|user| user.words()).map_err(|(rule, why)| match why {
            RuleError::Unknown => {
                format!("Error in applying operation '{}': {}", String::from_utf8_lossy(rule), why.text())
            }
            RuleError::BadHash if rule == b"#" => "a comment needs a line of its own".to_owned(),
            RuleError::Syntax if rule.starts_with(b"\"") || rule.starts_with(b"'") => {
                format!("{}: a file of users has no quotes around rules", why.text())
            }
            _ => why.text().to_owned(),
        })
    }
}

/// Writes all users; whoever reads the file finds the former ones or these.
pub fn write(file: &str, table: &Table, vocabulary: &Vocabulary) -> io::Result<()> {
    // Two at once would write into the same new file.
    static WRITING: Mutex<()> = Mutex::new(());
    let _writing = WRITING.lock();
    let new = format!("{file}.new");
    let mut options = File::options();
    let mut out = options.write(true).create(true).truncate(true).mode(0o600).open(&new)?;
    for (name, known) in &table.users {
        out.write_all(&[&line::of(name, &known.user.words(), vocabulary)[..], b"\n"].concat())?;
    }
    out.sync_all()?;
    durable::rename(&new, file)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use slotcast_command::access::rights::Rights;

    use super::*;
    use crate::table::vocabulary;

    fn refused(text: &str) -> String {
        let config = Config::from_text("x.conf", text).expect("good directives");
        configured(&config, vocabulary()).expect_err("refused")
    }

    #[test]
    fn a_node_does_not_start_with_users_that_cannot_be_meant() {
        assert!(refused("user a on +nosuch").contains("'+nosuch': Unknown command"));
        assert!(refused("user a on\nuser a off").contains("only be defined once"));
        assert!(refused("user a on\naclfile x").contains("not in both"));
        assert!(refused("aclfile /nowhere/x").contains("/nowhere/x"));
        assert!(refused("user a (~x").contains("Unmatched parenthesis"));
        let open = "bind *\nrequirepass s\nuser default on nopass +@all";
        assert!(refused(open).contains("needs no password"));
        let config = Config::from_text("x.conf", &open.replace("nopass", ">s")).expect("good");
        assert_eq!(configured(&config, vocabulary()).map(|users| users.len()), Ok(1));
        assert!(refused("bind *\nuser default on nopass").contains("needs no password"));
        assert!(refused("bind *\naclfile /dev/null").contains("needs no password"));
        assert!(refused("user a on db=0,1").contains("would reach all of them"));
    }

    fn user(text: &str, name: &str) -> User {
        let users =
            configured(&Config::from_text("x.conf", text).expect("good"), vocabulary()).expect("good");
        User::recall(&users[name.as_bytes()], vocabulary()).expect("taken")
    }

    fn file(text: &[u8]) -> Result<Rules, String> {
        parse(&Config::default(), text, vocabulary())
    }

    #[test]
    fn a_password_in_a_user_line_is_enough_and_may_have_blanks() {
        assert!(user("bind *\nuser default on >word", "default").accepts(b"word"));
        let with_blanks = user("user a on \">two  words\" \"~* +get\"", "a");
        assert!(with_blanks.accepts(b"two  words") && !with_blanks.accepts(b"two"));
        assert!(user("user a on \">word ~* +@all\"", "a").accepts(b"word"));
    }

    #[test]
    fn rules_may_name_what_only_redis_has() {
        let rules =
            "alldbs +@all -@array -@json -psync -JSON.SET -module|load +debug|jmap -cluster|bumpepoch";
        let user = user(&format!("user a on {rules}"), "a");
        assert!(user.words().contains(&b"-psync".to_vec()));
        assert!(refused("user a on +@all -debug|sleep").contains("Unknown command"), "it would deny nothing");
        assert!(
            user.selectors().all(|selector| ["get", "cluster|nodes"]
                .iter()
                .all(|name| selector.admits_command(name, None)))
        );
    }

    #[test]
    fn configured_users_begin_with_the_channels_of_acl_pubsub_default() {
        let text = "acl-pubsub-default allchannels\nuser a on\nuser b on &news";
        let hears =
            |name| user(text, name).selectors().any(|selector| selector.admits_channel(b"other", false));
        assert!(hears("a") && !hears("b"));
    }

    #[test]
    fn a_file_reads_the_same_however_it_is_saved() {
        let plain = file("user a on >wört ~k* +get\n".as_bytes()).expect("good");
        let windows = "\u{feff}# users\r\n\r\n USER\ta  ON\t>wört ~k*\t+GET \r\n";
        assert_eq!(file(windows.as_bytes()).as_ref(), Ok(&plain));
        assert_eq!(file(&Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes))), Ok(plain));
        assert!(file(b"user a on # the shop").unwrap_err().contains("a line of its own"));
        assert!(file(b"user a on \">a b\"").unwrap_err().contains("no quotes"));
        let with_tab = file(b"user a on >two\twords").expect("good");
        assert!(User::recall(&with_tab[&b"a"[..]], vocabulary()).expect("taken").accepts(b"two\twords"));
    }

    #[test]
    fn what_only_looks_right_is_named_in_both_kinds_of_file() {
        let configuration =
            |text: &str| Config::from_text("x.conf", text).err().expect("refused").to_string();
        let users = |text: &str| file(text.as_bytes()).expect_err("refused");
        for (error, cause) in [
            (users("user\u{a0}a on"), "separates no words, U+00A0"),
            (file(b"user a on\xa0~*").expect_err("refused"), "separates no words, U+00A0"),
            (users("user a on \u{2013}@all"), "no hyphen, U+2013"),
            (users("user a on +get\u{200b}"), "invisible character, U+200B"),
            (configuration("port 7000\u{200b}"), "invisible character, U+200B"),
            (configuration("maxmemory \u{201c}1gb\u{201d}"), "typographic quote, U+201C"),
        ] {
            assert!(error.contains(cause), "{error}");
        }
        assert!(!users("user a on +gét").contains("U+"));
    }

    #[test]
    fn a_rule_of_a_newer_version_is_written_and_read_again() {
        let rules =
            ["on", "resetchannels", "+@all", "-newcommand"].map(|rule| rule.as_bytes().to_vec()).to_vec();
        assert_eq!(file(&line::of(b"a", &rules, vocabulary())), Ok(Rules::from([(b"a".to_vec(), rules)])));
    }

    proptest! {
        #[test]
        fn whatever_is_written_is_read_as_the_same_user(
            name in "[a\"#(\u{1a}\u{feff}ä]{0,2}",
            rules in prop::collection::vec("\\(?(~|%R~|%W~|&|\\+select\\||\\+get )[a*() \t\r\n\"'\\\\\u{0}\u{1a}ä]{0,3}\\)?", 0..5),
        ) {
            let mut user = User::new(false);
            for rule in rules {
                user = user.with([rule.as_bytes()], vocabulary()).unwrap_or(user);
            }
            let written = [line::of(name.as_bytes(), &user.words(), vocabulary()), b"\n".to_vec()].concat();
            prop_assert_eq!(file(&written), Ok(Rules::from([(name.into_bytes(), user.words())])));
        }
    }
}
