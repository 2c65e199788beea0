//! The operator's commands: `slotcast status`, `backup`, `restore`, `follow`, `cluster` and `completions`. They are clients, and no
//! node runs in their process.
//!
//! Results go to standard output; errors, warnings and progress bars to standard error.

mod archive;
mod arguments;
mod backup;
mod check;
mod follow;
pub mod help;
mod outlook;
mod output;
mod queues;
mod restore;
mod scan;
mod status;
mod sync;
mod trial;
mod users;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::ArgMatches;
use clap_complete::Shell;
use slotcast_config::flags;

use crate::cli::arguments::{folder, subcommands, target};
use crate::cli::output::say;

/// Runs the command that the arguments name (the program's name first). `None`: they are a node's.
pub fn run(arguments: &[OsString]) -> Option<ExitCode> {
    let word = arguments.get(1)?;
    if word == "help" && !Path::new(word).is_file() {
        let printed = help::about(&arguments[2..]).map(|text| say(text.trim_end()));
        return Some(exit_code(printed.map(|()| 0), 1));
    }
    let name = subcommands().into_iter().find(|command| command.get_name() == word)?.get_name().to_owned();
    // For `status`, 1 means that the cluster serves.
    let is_status = |word: &OsString| word == "status";
    let failure = if is_status(word) || name == "cluster" && arguments.iter().any(is_status) {
        status::DOWN
    } else {
        1
    };
    let command = clap::Command::new("slotcast").subcommands(subcommands());
    let ended = match command.try_get_matches_from(arguments) {
        Ok(matches) => matches.subcommand().map_or(Ok(0), |(name, matches)| execute(name, matches)),
        Err(error) if !error.use_stderr() => {
            say(error.to_string().trim_end());
            Ok(0)
        }
        // A configuration file may have any name.
        Err(_) if Path::new(word).is_file() => return None,
        Err(error) => {
            Err(without_logins(error.to_string().trim_start_matches("error: ").trim_end(), arguments))
        }
    };
    Some(exit_code(ended, failure))
}

/// Prints a command's error, if it has ended with one. The exit code is then `failure`.
fn exit_code(ended: Result<u8, String>, failure: u8) -> ExitCode {
    ExitCode::from(ended.unwrap_or_else(|error| {
        eprintln!("slotcast: {error}");
        failure
    }))
}

/// clap quotes an argument that it does not expect, which may be a URL with a password.
fn without_logins(message: &str, arguments: &[OsString]) -> String {
    let logins = arguments.iter().filter_map(|word| Some(word.to_str()?.rsplit_once('@')?.0));
    logins.fold(message.into(), |message, login| message.replace(&format!("{login}@"), "...@"))
}

/// Returns the exit code.
fn execute(name: &str, matches: &ArgMatches) -> Result<u8, String> {
    output::log_warnings();
    match name {
        "status" => status::run(&target(matches)?),
        "backup" if matches.contains_id("check") => check::run(folder(matches, "check")?).map(|()| 0),
        "backup" => {
            let (folder, dialect) = (folder(matches, "DIR")?, arguments::dialect(matches));
            backup::run(target(matches)?, folder, !matches.get_flag("no-users"), dialect).map(|()| 0)
        }
        "restore" => {
            let (replace, users) = (matches.get_flag("replace"), arguments::users_wanted(matches));
            restore::run(
                folder(matches, "DIR")?,
                target(matches)?,
                replace,
                users,
                matches.get_flag("strict"),
            )
            .map(|()| 0)
        }
        "follow" => arguments::follow_options(matches)?.run(),
        "cluster" => trial::run(matches),
        _ => {
            let shell = *matches.get_one::<Shell>("SHELL").ok_or("name a shell")?;
            // Into memory first: the generator panics on a closed pipe.
            let mut script = Vec::new();
            clap_complete::generate(
                shell,
                &mut flags::command().subcommands(subcommands()),
                "slotcast",
                &mut script,
            );
            say(String::from_utf8_lossy(&script).trim_end());
            Ok(0)
        }
    }
}
