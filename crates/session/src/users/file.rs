//! Users as text: the lines of an `aclfile`, and the `user` lines of the configuration.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use slotcast_config::Config;

use crate::users::rule::RuleError;
use crate::users::user::{User, join_selectors};
use crate::users::vocabulary::Vocabulary;
use crate::users::{DEFAULT, Rules, Table};

/// The users that the configuration names. `Err`: why the node cannot start with them.
pub fn configured(config: &Config, vocabulary: &Vocabulary) -> Result<Rules, String> {
    let users = named(config, vocabulary)?;
    let default = users.get(DEFAULT).and_then(|rules| User::recall(rules, vocabulary).ok());
    let is_free = default.is_some_and(|user| user.is_enabled() && user.is_open());
    let open = config.startup.bind.iter().find(|bind| !bind.address.is_loopback());
    match open.filter(|_| is_free && config.startup.protected_mode) {
        None => Ok(users),
        Some(open) => Err(format!(
            "bind {open} opens this node to other machines, and its user default needs no password: give it one, or set \
             protected-mode no if the network is closed"
        )),
    }
}

fn named(config: &Config, vocabulary: &Vocabulary) -> Result<Rules, String> {
    let (lines, file) = (&config.startup.users, &config.startup.aclfile);
    if !file.is_empty() {
        if !lines.is_empty() {
            return Err(
                "users are either in the aclfile or in user lines of the configuration, not in both".into()
            );
        }
        let text = std::fs::read(file).map_err(|error| format!("aclfile {file}: {error}"))?;
        return parse(file, &text, vocabulary);
    }
    let mut users = Rules::new();
    for line in lines {
        let mut words = line.split(' ').map(str::as_bytes);
        let name = words.next().unwrap_or_default();
        let text = String::from_utf8_lossy(name);
        let rules = read(words, vocabulary).map_err(|why| format!("user '{text}': {why}"))?;
        if users.insert(name.to_vec(), rules).is_some() {
            return Err(format!("user '{text}': a user can only be defined once"));
        }
    }
    Ok(users)
}

/// Reads a file of users; `Err`: all that is wrong with it, in Redis's words.
pub fn parse(file: &str, text: &[u8], vocabulary: &Vocabulary) -> Result<Rules, String> {
    let mut users = Rules::new();
    let mut errors = String::new();
    for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n')) {
        let line = line.trim_ascii();
        let mut words = line.split(|byte| *byte == b' ');
        let name = match (line, words.next(), words.next()) {
            (b"", ..) => continue,
            (_, Some(b"user"), Some(name)) if !name.is_empty() => name,
            _ => {
                errors +=
                    &format!("{file}:{number} should start with user keyword followed by the username. ");
                continue;
            }
        };
        match read(words.filter(|word| !word.is_empty()), vocabulary) {
            _ if users.contains_key(name) => {
                let name = String::from_utf8_lossy(name);
                errors += &format!("WARNING: Duplicate user '{name}' found on line {number}. ");
            }
            Ok(rules) => drop(users.insert(name.to_vec(), rules)),
            Err(why) => errors += &format!("{file}:{number}: {why}. "),
        }
    }
    if errors.is_empty() { Ok(users) } else { Err(errors) }
}

/// The rules of a user that begins with none.
fn read<'r>(words: impl Iterator<Item = &'r [u8]>, vocabulary: &Vocabulary) -> Result<Vec<Vec<u8>>, String> {
    let rules = join_selectors(words).map_err(|_| "Unmatched parenthesis in selector definition")?;
    let user = User::new(false).with(rules.iter().map(Vec::as_slice), vocabulary);
    user.map(|user| user.words()).map_err(|(rule, why)| match why {
        RuleError::Unknown => {
            format!("Error in applying operation '{}': {}", String::from_utf8_lossy(rule), why.text())
        }
        _ => why.text().to_owned(),
    })
}

/// Writes all users; whoever reads the file finds the former ones or these.
pub fn write(file: &str, table: &Table) -> io::Result<()> {
    let new = format!("{file}.new");
    let mut options = File::options();
    let mut out = options.write(true).create(true).truncate(true).mode(0o600).open(&new)?;
    for line in table.lines() {
        out.write_all(&[&line[..], b"\n"].concat())?;
    }
    out.sync_all()?;
    std::fs::rename(&new, file)?;
    // The directory's entry is on the disk when its directory is.
    let folder = Path::new(file).parent().filter(|folder| !folder.as_os_str().is_empty());
    File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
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
    }
}
