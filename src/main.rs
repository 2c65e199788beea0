//! The `slotcast` binary: command line, log, and a node that runs until a signal; or one of the operator's [`tools`].
//!
//! Exit codes: 0 after SIGTERM or SIGINT, or when only asked for help; 1 when the configuration is refused or the
//! node cannot start, or stops on a hung disk. Errors of the start go to standard error, the log to standard output or to `logfile`.

mod allocator;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::panic::PanicHookInfo;
use std::path::Path;
use std::process::ExitCode;

use slotcast::log;
use slotcast_config::Config;
use slotcast_config::flags::{self, Invocation};
use slotcast_tools::cli::{self, help};
use slotcast_tools::client::target::{Credentials, Target};
use slotcast_tools::import::Import;
use slotcast_tools::import::source::Source;

fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    if let Some(code) = cli::run(&arguments) {
        return code;
    }
    match flags::parse(&arguments, &mut std::io::stdin()) {
        Ok(Invocation::Run(config)) => run(*config),
        Ok(Invocation::Import { file, to, user, replace, is_strict, config }) => {
            log::start(&config);
            ended(import(&file, &to, user, replace, is_strict, &config))
        }
        Ok(Invocation::Salvage(folder)) => match slotcast::node::salvage::run(&folder) {
            Ok(report) => print(&report),
            Err(error) => ended(Err(error)),
        },
        Ok(Invocation::Checked(config)) => check(&config),
        Ok(Invocation::ShortHelp) => print(&help::first_screen()),
        Ok(Invocation::FullHelp) => print(&help::full()),
        Ok(Invocation::Print(text)) => print(&text),
        Err(error) => {
            let misspelt = arguments.get(1).and_then(|word| help::unknown_command(word));
            ended(Err(misspelt.unwrap_or_else(|| error.to_string())))
        }
    }
}

/// `--load` with `--to`, which logs in with the password and the certificates of a node's configuration.
fn import(
    file: &Path,
    to: &str,
    user: Option<OsString>,
    replace: bool,
    is_strict: bool,
    config: &Config,
) -> Result<(), String> {
    let live = config.live();
    let password = Some(live.requirepass.as_bytes().to_vec()).filter(|password| !password.is_empty());
    let credentials = Credentials { user: user.map(OsString::into_vec), password, tls: live.tls.clone() };
    let target = Target::new(to, credentials)?;
    let sources = Source::all_at(file)?.iter().map(|source| source.written_with(config)).collect();
    Import { target, sources, replace, is_strict }.run().map(drop)
}

/// Unlike `print!`, survives a closed pipe (`slotcast --help | head`).
fn print(text: &str) -> ExitCode {
    use std::io::Write;
    match std::io::stdout().write_all(text.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

fn check(config: &Config) -> ExitCode {
    config.remarks.iter().for_each(|remark| eprintln!("slotcast: {remark}"));
    match slotcast::node::program::check(config) {
        Ok(()) => print("the configuration is good\n"),
        Err(error) => ended(Err(error)),
    }
}

fn run(config: Config) -> ExitCode {
    let logs_to_file = match log::start_for_node(&config) {
        Ok(is_file) => is_file,
        Err(error) => return ended(Err(format!("cannot start a thread: {error}"))),
    };
    if config.startup.disable_thp
        && let Err(error) = slotcast_base::platform::disable_huge_pages()
    {
        tracing::warn!(%error, "the system's huge pages stay on");
    }
    // Half a node is worse than none: the other nodes take over from a dead one within a second. Only a panic while a
    // shard's entry is applied is less: it would end every node with a replica, and again at each start.
    std::panic::set_hook(Box::new(|panic| {
        log::print_error(&panic_report(panic));
        if !slotcast_raft::halt::note_panic() {
            log::flush();
            std::process::abort();
        }
    }));
    let mode = if config.startup.cluster_enabled { "cluster" } else { "single node" };
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        pid = std::process::id(),
        port = config.startup.port,
        mode,
        "slotcast starts"
    );
    config.remarks.iter().for_each(|remark| tracing::warn!("configuration: {remark}"));
    let result = slotcast::node::program::run(config);
    if logs_to_file && let Err(error) = &result {
        tracing::error!("{error}");
    }
    log::flush();
    ended(result)
}

/// What the default hook prints. That hook would wait for standard error without a limit.
fn panic_report(panic: &PanicHookInfo<'_>) -> String {
    let report = format!("thread '{}' {panic}", std::thread::current().name().unwrap_or("<unnamed>"));
    let backtrace = Backtrace::capture();
    match backtrace.status() {
        BacktraceStatus::Captured => format!("{report}\nstack backtrace:\n{backtrace}"),
        _ => report,
    }
}

fn ended(result: Result<(), String>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("slotcast: {error}");
            ExitCode::FAILURE
        }
    }
}
