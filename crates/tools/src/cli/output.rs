//! What the commands print.

use std::io::Write;

use tracing::level_filters::LevelFilter;

/// Prints a line. Unlike `println!` it survives a closed pipe, so that `slotcast status URL | head -1` keeps its exit code.
pub fn say(line: impl std::fmt::Display) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// Shows the warnings of code that a node uses too, such as that a file is truncated.
pub fn log_warnings() {
    let lines = tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).with_writer(std::io::stderr);
    lines.with_target(false).with_ansi(false).without_time().init();
}
