//! Scrapes nodes for a minute, and has `promtool` evaluate docs/alerts.yml on the samples.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::site::get;

/// How long an outage lasts.
pub const MINUTE: Duration = Duration::from_secs(60);
/// Between two scrapes.
const STEP: Duration = Duration::from_secs(5);
/// Prometheus scrapes every 15 s, so it sees every third of these scrapes. Each choice of them is evaluated.
const PHASES: usize = 3;
const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/alerts.yml");

/// The pages of one node, a [`STEP`] apart; `None`: the scrape has failed.
pub type Scrapes = Vec<Option<String>>;

/// Scrapes a node from `start` until a minute later.
pub fn scrape(port: u16, start: Instant) -> Scrapes {
    let mut pages = Vec::new();
    let mut due = start;
    while due <= start + MINUTE {
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        pages.push(get(port, "/metrics"));
        due += STEP;
    }
    pages
}

/// Checks that an alert pages at the end of the minute; without one, that nothing has paged at any time.
pub fn evaluate(nodes: &[Scrapes], alert: Option<&str>, folder: &Path) -> Result<(), String> {
    let paging = r#"severity="page", alertstate="firing""#;
    let (query, samples) = match alert {
        Some(name) => (
            format!(r#"count(ALERTS{{{paging}, alertname="{name}"}})"#),
            json!([{ "labels": "{}", "value": 1 }]),
        ),
        None => (format!("count_over_time(ALERTS{{{paging}}}[1h])"), json!([])),
    };
    let test = |phase| {
        let all = nodes.iter().enumerate().flat_map(|(node, pages)| series(node, pages, phase));
        json!({
            "interval": format!("{}s", STEP.as_secs()),
            "input_series": Vec::from_iter(all),
            "promql_expr_test": [{ "expr": query, "eval_time": format!("{}s", MINUTE.as_secs()), "exp_samples": samples }],
        })
    };
    let tests: Vec<Value> = (0..PHASES).map(test).collect();
    let file = folder.join("promtool.json");
    std::fs::write(
        &file,
        json!({ "rule_files": [RULES], "evaluation_interval": "15s", "tests": tests }).to_string(),
    )
    .unwrap();
    let done = Command::new("promtool").args(["test", "rules"]).arg(file).output();
    let done = done.expect("promtool on the PATH; scripts/test --all puts it into target/tools");
    if done.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned())
    }
}

/// A node's samples in promtool's notation. As in Prometheus, a series is stale after a scrape that lacks it.
fn series(node: usize, pages: &Scrapes, phase: usize) -> Vec<Value> {
    let is_seen = |step: usize| step == 0 || step % PHASES == phase;
    let missing: Vec<&str> = (0..pages.len()).map(|step| if is_seen(step) { "stale" } else { "_" }).collect();
    let mut series: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (step, page) in pages.iter().enumerate().filter(|(step, _)| is_seen(*step)) {
        for line in page.iter().flat_map(|page| page.lines()).filter(|line| !line.starts_with('#')) {
            let (name, value) = line.rsplit_once(' ').unwrap();
            series.entry(name).or_insert_with(|| missing.clone())[step] = value;
        }
    }
    let row = |(name, values): (&str, Vec<&str>)| {
        let (name, labels) = name.split_once('{').unwrap_or((name, "}"));
        json!({ "series": format!(r#"{name}{{instance="{node}",{labels}"#), "values": values.join(" ") })
    };
    series.into_iter().map(row).collect()
}
