//! The program's help. `-h` prints one screen about the common tasks, and `--help` continues with every option and directive.
//!
//! Scripts search `--help` to learn what a release can do: for `slotcast cluster `, and for flags at the start of a line.

use std::ffi::OsStr;
use std::path::Path;

use slotcast_config::catalog::{self, Description};
use slotcast_config::flags;

use crate::cli::arguments::subcommands;

/// The longest line of the help, in columns.
const WIDTH: usize = 100;

const USAGE: &str = "\
A cache cluster that speaks the Redis protocol.

Usage: slotcast [FILE] [OPTIONS]    Run a node; FILE is written like redis.conf
       slotcast <COMMAND> [ARGS]
";

const COMMON_OPTIONS: &str = "\
Common options of a node:
      --port <PORT>              The port for clients [default: 6379]
      --dir <DIR>                The folder for the node's data [default: data]
      --maxmemory <SIZE>         The limit for keys and values, such as 1gb or 60% [default: none]
      --maxmemory-policy <NAME>  What to evict at that limit [default: noeviction]
      --check-config             Check the configuration and exit
  -V, --version                  Print the version
  -h, --help                     Print this screen; --help adds every other option and directive
";

const EXAMPLES: &str = "\
Examples:
  slotcast cluster up                       Start three nodes; connect with redis-cli -p 7101
  slotcast status 127.0.0.1:7001            Check their health
  slotcast backup 127.0.0.1:7001 backup-1   Save their keys to a new folder
  slotcast /etc/slotcast/slotcast.conf      Run one node from a file

See 'slotcast help <NAME>' for more about a command or a directive.
";

const ABOUT_DIRECTIVES: &str = "\
The remaining options are directives. Each can also be a line of FILE, without the dashes, and a
flag overrides the file. If FILE is -, the node reads standard input. CONFIG SET can change those
marked 'live'. The other directives of Redis and Valkey are flags too, and most are ignored.
";

/// What `-h` prints.
pub fn first_screen() -> String {
    let mut commands = String::from("Commands:\n");
    for command in subcommands() {
        commands += &format!("  {:<12} {}\n", command.get_name(), command.get_about().unwrap_or_default());
    }
    [USAGE, &commands, COMMON_OPTIONS, EXAMPLES].join("\n")
}

/// What `--help` prints.
pub fn full() -> String {
    let mut files = String::from("Loading and salvaging files:\n");
    for option in flags::file_options() {
        let mut flag = format!("--{}", option.get_id());
        for value in option.get_value_names().unwrap_or_default() {
            flag += &format!(" <{value}>");
        }
        files += &format!("      {flag}\n{}", paragraph(&option.get_help().unwrap_or_default().to_string()));
    }
    let mut sections = vec![first_screen(), files, ABOUT_DIRECTIVES.to_owned()];
    for topic in catalog::topics() {
        let entries: String = topic.directives.iter().map(entry).collect();
        sections.push(format!("{}:\n{entries}", topic.title));
    }
    sections.join("\n")
}

/// What `slotcast help` prints when these words follow it: a command, perhaps with its subcommand, or a directive.
pub(super) fn about(words: &[impl AsRef<OsStr>]) -> Result<String, String> {
    let Some(first) = words.first() else { return Ok(first_screen()) };
    let first = first.as_ref().to_string_lossy();
    let name = first.trim_start_matches('-');
    if matches!(name, "h" | "help") {
        return Ok(first_screen());
    }
    let mut directives = catalog::topics().into_iter().flat_map(|topic| topic.directives);
    if let Some(directive) = directives.find(|directive| directive.name.eq_ignore_ascii_case(name)) {
        return Ok(entry(&directive));
    }
    let mut program = clap::Command::new("slotcast").subcommands(subcommands());
    program.build();
    let mut command = &mut program;
    for word in words {
        // The error does not repeat the word, which may be a URL with a password.
        let unknown = "there is no such command or directive; 'slotcast --help' lists them";
        command = command.find_subcommand_mut(word).ok_or(unknown)?;
    }
    Ok(command.render_help().to_string())
}

/// The error for a first argument that looks like a misspelt command. A node would take it for the name of its file.
pub fn unknown_command(word: &OsStr) -> Option<String> {
    let word = word.to_str()?;
    let is_name = !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphabetic());
    let is_missing = matches!(Path::new(word).try_exists(), Ok(false));
    (is_name && is_missing).then(|| {
        format!("cannot read {word}: there is no such file or command; 'slotcast -h' lists the commands")
    })
}

fn entry(directive: &Description) -> String {
    let value = if directive.takes_many { "<WORD>..." } else { "<VALUE>" };
    let live = if directive.is_live { "; live" } else { "" };
    let facts = format!("[{}; default: {}{live}]", directive.values, directive.default);
    format!("      --{} {value}\n{}{}", directive.name, paragraph(directive.meaning), paragraph(&facts))
}

/// Indents a text below its flag, and breaks it into lines that fit [`WIDTH`].
fn paragraph(text: &str) -> String {
    const INDENT: &str = "          ";
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + 1 + word.len() <= WIDTH => *line += &format!(" {word}"),
            _ => lines.push(format!("{INDENT}{word}")),
        }
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_fits_a_terminal() {
        assert!(first_screen().lines().count() <= 30, "{}", first_screen());
        for line in full().lines() {
            assert!(line.len() <= WIDTH, "{line}");
        }
    }

    #[test]
    fn every_flag_begins_a_line() {
        let help = full();
        for flag in flags::command().get_arguments().filter_map(clap::Arg::get_long) {
            assert!([' ', '\n'].iter().any(|end| help.contains(&format!("\n      --{flag}{end}"))), "{flag}");
        }
    }

    #[test]
    fn the_common_options_show_the_real_defaults() {
        for directive in catalog::topics().into_iter().flat_map(|topic| topic.directives) {
            let default = if directive.default == "0" { "none" } else { directive.default };
            for line in COMMON_OPTIONS.lines().filter(|line| line.contains(&format!("--{} ", directive.name)))
            {
                assert!(line.ends_with(&format!("[default: {default}]")), "{line}");
            }
        }
    }

    #[test]
    fn every_command_has_examples_that_it_accepts() {
        for command in subcommands() {
            let help = about(&[command.get_name()]).unwrap();
            let start = format!("  slotcast {} ", command.get_name());
            assert!(help.contains(&format!("Examples:\n{start}")), "{help}");
            for line in help.lines().chain(EXAMPLES.lines()).filter(|line| line.starts_with(&start)) {
                let example = line.trim_start().split("  ").next().unwrap();
                let words = example.split(' ').skip(1).take_while(|word| *word != ">");
                if let Err(error) = command.clone().try_get_matches_from(words) {
                    panic!("{example}: {error}");
                }
            }
        }
    }
}
