//! INFO: what monitoring and clients' ready checks read. [`facts`] collects the figures, [`sections`] prints them.
//!
//! Fields that slotcast has no true value for are left out rather than invented.

pub mod exposition;
mod facts;
mod memory;
mod sections;
pub(crate) mod statistics;

use slotcast_command::error::CommandError;
use slotcast_command::spec::Flags;
use slotcast_command::unbatched::ADMINISTERS;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::Session;
use crate::cluster::naming::Naming;
use crate::context::Context;
use crate::info::facts::Facts;
use crate::info::sections::{BY_COMMAND, SECTIONS};
use crate::row::Row;
use crate::verdict::Verdict;

/// The rows of this room.
pub const ROWS: &[Row] = &[Row::new("info", -1, info)
    .unbatched(ADMINISTERS)
    .flags(Flags::LOADING.or(Flags::STALE))
    .categories(&["@dangerous"])
    .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
    .docs("server", "1.0.0", "O(1)", "Returns information and statistics about the node.")];

fn info(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let mut facts = Facts::gather(context, session.client.local_addr.port(), session.port)
        .with_naming(Naming::of(context, &session.client))
        .with_connections(context, Some(session.port));
    if is_asked_for("Persistence", args.from(1)) {
        facts = facts.with_changes(context);
    }
    if args.from(1).iter().any(asks_for_calls) {
        facts = facts.with_calls(context);
    }
    reply.verbatim("txt", text(&facts, args.from(1)).as_bytes());
    Ok(Verdict::Replied)
}

fn asks_for_all(name: &[u8]) -> bool {
    ["all", "everything"].iter().any(|word| name.eq_ignore_ascii_case(word.as_bytes()))
}

fn asks_for_calls(name: &[u8]) -> bool {
    ["all", "everything", "commandstats", "latencystats"]
        .iter()
        .any(|word| name.eq_ignore_ascii_case(word.as_bytes()))
}

/// Whether INFO with these arguments has this section.
pub(crate) fn is_asked_for(title: &str, asked: Args<'_>) -> bool {
    let names = |word: &str| asked.iter().any(|name| name.eq_ignore_ascii_case(word.as_bytes()));
    (asked.is_empty() || names("default")) && !BY_COMMAND.contains(&title)
        || asked.iter().any(asks_for_all)
        || names(title)
}

/// The sections asked for, in their fixed order, an empty line between two; a section nobody knows is empty.
fn text(facts: &Facts, asked: Args<'_>) -> String {
    let wanted = SECTIONS.iter().filter(|(title, _)| is_asked_for(title, asked));
    let texts: Vec<String> = wanted
        .map(|(title, lines)| {
            let lines = lines(facts).into_iter().map(|(name, value)| format!("{name}:{value}\r\n"));
            format!("# {title}\r\n{}", lines.collect::<String>())
        })
        .collect();
    texts.join("\r\n")
}

#[cfg(test)]
mod tests {
    use slotcast_wire::args::OwnedArgs;

    use super::*;

    fn ask(facts: &Facts, sections: &[&str]) -> String {
        let asked: OwnedArgs = sections.iter().collect();
        text(facts, asked.as_args())
    }

    #[test]
    fn sections_come_in_their_order_and_only_if_asked_for() {
        let facts = Facts::default();
        let titles = |text: &str| -> Vec<String> {
            text.lines().filter_map(|line| line.strip_prefix("# ").map(str::to_owned)).collect()
        };
        assert_eq!(titles(&ask(&facts, &["cluster", "SERVER"])), ["Server", "Cluster"]);
        assert_eq!(titles(&ask(&facts, &[])).len(), SECTIONS.len() - BY_COMMAND.len());
        assert_eq!(titles(&ask(&facts, &["ALL"])).len(), SECTIONS.len());
        assert_eq!(ask(&facts, &["nosuch"]), "");
        assert_eq!(ask(&facts, &["cluster"]), "# Cluster\r\ncluster_enabled:0\r\n");
    }

    #[test]
    fn an_empty_database_has_no_line() {
        let mut facts = Facts::default();
        assert_eq!(ask(&facts, &["keyspace"]), "# Keyspace\r\n");
        facts.keys = [(0, (3, 1)), (7, (1, 0))].into();
        assert_eq!(
            ask(&facts, &["keyspace"]),
            "# Keyspace\r\ndb0:keys=3,expires=1,avg_ttl=0\r\ndb7:keys=1,expires=0,avg_ttl=0\r\n"
        );
    }
}
