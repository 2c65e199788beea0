//! `rename-command`: the names that clients and scripts have to use, and the commands that they mean.
//!
//! Only names are known here. Whether there are such commands is for the command table to say.

/// What all `rename-command` lines come to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Renames {
    /// Each name that a line has spoken of, in lower case, and the command that it means now.
    names: Vec<(String, Option<String>)>,
    /// Names that have to be commands' own.
    pub taken: Vec<String>,
    /// Names that must not be.
    pub given: Vec<String>,
}

/// What a request's first word means, if not what it says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meaning<'a> {
    /// The command that has this name of its own.
    Command(&'a str),
    /// No command any more.
    Nothing,
}

impl Renames {
    /// Whether all commands have their own names.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// All of it as text, whatever the order of the lines.
    pub fn canonical(&self) -> String {
        let pair = |(name, command): &(String, Option<String>)| {
            format!("{name} {}", command.as_deref().unwrap_or_default())
        };
        let mut pairs = Vec::from_iter(self.names.iter().map(pair));
        pairs.sort_unstable();
        pairs.join("\n")
    }

    /// What a name means, in either case; `None`: no line has spoken of it.
    pub fn meaning(&self, name: &[u8]) -> Option<Meaning<'_>> {
        let (_, command) =
            self.names.iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()))?;
        Some(command.as_deref().map_or(Meaning::Nothing, Meaning::Command))
    }

    /// One line, which speaks of the names as those before it have left them. An empty `new` takes the command away.
    pub fn rename(&mut self, old: &str, new: &str) -> Result<(), &'static str> {
        let (old, new) = (old.to_ascii_lowercase(), new.to_ascii_lowercase());
        let command = match self.meaning(old.as_bytes()) {
            Some(Meaning::Nothing) => return Err("No such command in rename-command: it is renamed already"),
            Some(Meaning::Command(command)) => command.to_owned(),
            None => {
                self.taken.push(old.clone());
                old.clone()
            }
        };
        self.put(old, None);
        match self.meaning(new.as_bytes()) {
            _ if new.is_empty() => return Ok(()),
            Some(Meaning::Command(_)) => return Err("Target command name already exists"),
            Some(Meaning::Nothing) => {}
            None => self.given.push(new.clone()),
        }
        self.put(new, Some(command));
        Ok(())
    }

    fn put(&mut self, name: String, command: Option<String>) {
        self.names.retain(|(known, _)| *known != name);
        self.names.push((name, command));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_speaks_of_the_names_that_those_before_it_have_left() {
        let mut renames = Renames::default();
        for (old, new) in [("GET", "spare"), ("set", "get"), ("Spare", "set"), ("keys", "")] {
            assert_eq!(renames.rename(old, new), Ok(()));
        }
        let meanings = ["Get", "SET", "spare", "keys", "del"].map(|name| renames.meaning(name.as_bytes()));
        let (command, nothing) = (|name| Some(Meaning::Command(name)), Some(Meaning::Nothing));
        assert_eq!(meanings, [command("set"), command("get"), nothing, nothing, None]);
        assert_eq!(
            (renames.taken.join(" "), renames.given.join(" ")),
            ("get set keys".into(), "spare".into())
        );
        assert!(renames.rename("keys", "x").is_err() && renames.rename("del", "get").is_err());
    }
}
