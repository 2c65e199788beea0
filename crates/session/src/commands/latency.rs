//! LATENCY: what took long lately, and how long commands take.

use std::fmt::Write as _;

use slotcast_base::metrics::latency::{Event, Sample, Series};
use slotcast_command::error::CommandError;
use slotcast_command::spec::Flags;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::Session;
use crate::context::Context;
use crate::entry::{Entry, names};
use crate::row::Row;
use crate::table::find_full;
use crate::verdict::Verdict;

const FLAGS: Flags = Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE);
const OF_A_NODE: &[&str] =
    &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"];

/// The rows of this file.
#[rustfmt::skip] // a row reads as a row
pub const ROWS: &[Row] = &[
    Row::container("latency", SUBCOMMANDS)
        .docs("server", "2.8.13", "Depends on subcommand.", "A container for commands about what takes long."),
];

#[rustfmt::skip]
const SUBCOMMANDS: &[Row] = &[
    Row::new("latest", 2, latest).flags(FLAGS).tips(OF_A_NODE)
        .docs("server", "2.8.13", "O(1)", "Returns the latest sample of each event that took long."),
    Row::new("history", 3, history).flags(FLAGS).tips(OF_A_NODE)
        .docs("server", "2.8.13", "O(1)", "Returns the samples of an event."),
    Row::new("reset", -2, reset).flags(FLAGS).tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("server", "2.8.13", "O(1)", "Forgets the samples of some events, or of all."),
    Row::new("graph", 3, graph).flags(FLAGS).tips(OF_A_NODE)
        .docs("server", "2.8.13", "O(1)", "Draws the samples of an event."),
    Row::new("doctor", 2, doctor).flags(FLAGS).tips(OF_A_NODE)
        .docs("server", "2.8.13", "O(1)", "Says in words what takes long."),
    Row::new("histogram", -2, histogram).flags(FLAGS).tips(OF_A_NODE)
        .docs("server", "7.0.0", "O(N) where N is the number of commands with latency information being retrieved.", "Returns how many calls of commands took how long."),
];

fn latest(
    _: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let all = context.metrics.latencies.all();
    reply.array(all.len());
    for (event, series) in all {
        let last = series.samples.back().copied().unwrap_or(Sample { at: 0, took: 0 });
        reply.array(4);
        reply.bulk(event.name().as_bytes());
        [last.at, last.took, series.longest].iter().for_each(|figure| reply.integer(*figure as i64));
    }
    Ok(Verdict::Replied)
}

/// What is known of the event that an argument names.
fn series(context: &Context, name: &[u8]) -> Option<Series> {
    let all = context.metrics.latencies.all();
    all.into_iter().find(|(event, _)| event.name().as_bytes() == name).map(|(_, series)| series)
}

fn history(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let samples = series(context, args.at(2)).unwrap_or_default().samples;
    reply.array(samples.len());
    for Sample { at, took } in samples {
        reply.array(2);
        reply.integer(at as i64);
        reply.integer(took as i64);
    }
    Ok(Verdict::Replied)
}

fn reset(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let named = args.from(2);
    let is_meant =
        |event: &Event| named.is_empty() || named.iter().any(|name| name == event.name().as_bytes());
    let forgotten =
        Event::ALL.into_iter().filter(is_meant).filter(|event| context.metrics.latencies.forget(*event));
    reply.integer(forgotten.count() as i64);
    Ok(Verdict::Replied)
}

fn graph(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let name = String::from_utf8_lossy(args.at(2));
    let none = || CommandError(format!("ERR No samples available for event '{name}'").into());
    let series = series(context, args.at(2)).ok_or_else(none)?;
    reply.verbatim("txt", drawn(&name, &series, context.clock.machine() / 1000).as_bytes());
    Ok(Verdict::Replied)
}

/// A chart as Redis draws it: columns of four rows, below each how long ago that was, from top to bottom.
fn drawn(name: &str, series: &Series, now: u64) -> String {
    /// Samples in a line.
    const COLUMNS: usize = 80;
    const ROWS: u64 = 4;
    /// Ends of a column, from a low to a high one within a row.
    const ENDS: [char; 3] = ['_', 'o', '#'];
    let took = || series.samples.iter().map(|sample| sample.took);
    let (high, low) = (took().max().unwrap_or(0), took().min().unwrap_or(0));
    let mut text = format!("{name} - high {high} ms, low {low} ms (all time high {} ms)\n", series.longest);
    text.push_str(&"-".repeat(COLUMNS));
    text.push('\n');
    let samples: Vec<Sample> = series.samples.iter().copied().collect();
    for line in samples.chunks(COLUMNS) {
        let steps = ENDS.len() as u64 * ROWS;
        let height = |sample: &Sample| ((sample.took - low) * steps / (high - low).max(1)).min(steps - 1);
        for row in (0..ROWS).rev() {
            text.extend(line.iter().map(
                |sample| match height(sample).checked_sub(row * ENDS.len() as u64) {
                    None => ' ',
                    Some(above) => ENDS.get(above as usize).copied().unwrap_or('|'),
                },
            ));
            text.push('\n');
        }
        let ages: Vec<String> = line.iter().map(|sample| age(now.saturating_sub(sample.at))).collect();
        text.push_str(&" ".repeat(line.len()));
        for at in 0..ages.iter().map(String::len).max().unwrap_or(0) {
            text.push('\n');
            text.extend(ages.iter().map(|age| age.chars().nth(at).unwrap_or(' ')));
        }
        text.push('\n');
    }
    text
}

/// Seconds for people: `5s`, `3m`, `2h`, `9d`.
fn age(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3_600 => format!("{}m", seconds / 60),
        3_600..86_400 => format!("{}h", seconds / 3_600),
        _ => format!("{}d", seconds / 86_400),
    }
}

fn doctor(
    _: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let all = context.metrics.latencies.all();
    let is_on = !context.config.live().latency_monitor_threshold.is_zero();
    let text = match (all.is_empty(), is_on) {
        (true, false) => {
            "Nothing is noted: CONFIG SET latency-monitor-threshold MILLISECONDS turns that on.\n".into()
        }
        (true, true) => "Nothing has taken long.\n".into(),
        (false, _) => report(all.iter()),
    };
    reply.verbatim("txt", text.as_bytes());
    Ok(Verdict::Replied)
}

fn report<'a>(all: impl Iterator<Item = (&'a Event, &'a Series)>) -> String {
    let mut text = String::new();
    for (event, Series { samples, longest }) in all {
        let (count, sum) = (samples.len() as u64, samples.iter().map(|sample| sample.took).sum::<u64>());
        let advice = match event {
            Event::Command => "SLOWLOG GET shows which requests those were",
            Event::FastCommand => "these are quick by themselves: look for a busy machine, or swapping",
            Event::Expiry => "many keys expire at once: spread their deadlines",
        };
        let (name, average) = (event.name(), sum / count.max(1));
        // A string takes all.
        let _ = writeln!(
            text,
            "{name}: {count} seconds with samples, {average} ms on average, {longest} ms at most; {advice}."
        );
    }
    text
}

/// Of commands that were called: how many calls took no longer than so many microseconds, in powers of two.
fn histogram(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let named: Vec<&Entry> = args.from(2).iter().filter_map(find_full).collect();
    let is_meant = |name: &str| {
        let is_it = |entry: &&Entry| {
            name == entry.name || name.strip_prefix(entry.name).is_some_and(|rest| rest.starts_with('|'))
        };
        args.len() == 2 || named.iter().any(is_it)
    };
    let sums = (0..).zip(names()).filter(|(_, name)| is_meant(name));
    let sums = sums.map(|(number, name)| (name, context.metrics.calls.sums(number)));
    let called: Vec<_> = sums.filter(|(_, sums)| sums.calls > 0).collect();
    reply.map(called.len());
    for (name, sums) in called {
        reply.bulk(name.as_bytes());
        reply.map(2);
        reply.bulk(b"calls");
        reply.integer(sums.calls as i64);
        reply.bulk(b"histogram_usec");
        let histogram = sums.histogram();
        reply.map(histogram.len());
        for (micros, calls) in histogram {
            reply.integer(micros as i64);
            reply.integer(calls as i64);
        }
    }
    Ok(Verdict::Replied)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chart_has_columns_with_ages_below() {
        let took = [2, 7, 26, 3, 10];
        let samples = (0..).zip(took).map(|(at, took)| Sample { at: at * 60, took }).collect();
        let chart = drawn("command", &Series { samples, longest: 40 }, 250);
        let (head, drawing) = chart.split_once('\n').unwrap();
        assert_eq!(head, "command - high 26 ms, low 2 ms (all time high 40 ms)");
        let lines: Vec<&str> = drawing.lines().skip(1).collect();
        assert_eq!(lines, ["  #  ", "  |  ", "  | o", "_#|_|", "     ", "43211", "mmmm0", "    s"]);
    }
}
