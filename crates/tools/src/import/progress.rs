//! Progress bars on standard error. They draw nothing unless that is a terminal.

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

/// A bar over so many bytes.
pub fn bytes(doing: &'static str, total: u64) -> ProgressBar {
    styled(doing, total, "{msg} {wide_bar} {bytes}/{total_bytes}, {eta} left")
}

/// A bar over so many keys.
pub fn keys(doing: &'static str, total: u64) -> ProgressBar {
    styled(doing, total, "{msg} {wide_bar} {human_pos}/{human_len} keys, {eta} left")
}

fn styled(doing: &'static str, total: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(total).with_style(style).with_message(doing).with_finish(ProgressFinish::AndClear)
}
