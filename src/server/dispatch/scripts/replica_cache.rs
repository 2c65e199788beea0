//! SCRIPT at a replica. Cluster clients send SCRIPT LOAD and SCRIPT FLUSH to every node, or load a script at the replica that
//! answered NOSCRIPT.
//!
//! A shard's scripts change only through its log. So, as in Redis, what is loaded at a replica stays on that node, in
//! [a cache of its own](crate::server::Server::replica_scripts).

use slotcast_command::execute::answer_nowhere;
use slotcast_command::script::caller::Caller;
use slotcast_lua::sources::Origin;
use slotcast_session::entry::Entry;
use slotcast_wire::args::Args;

use crate::server::dispatch::requester::Requester;
use crate::server::dispatch::step::Step;
use crate::server::dispatch::turn::Turn;
use crate::server::script::caller::Client;

/// Answers a request that is about a replica's script cache. `None` for any other request.
pub fn on_replica_scripts(
    turn: &Turn<'_>,
    client: &mut Requester<'_>,
    entry: &Entry,
    args: Args<'_>,
) -> Option<Step> {
    let subcommand = entry.name.strip_prefix("script|")?;
    if !turn.server.is_cluster_replica(client.session.port) {
        return None;
    }
    let caller = Client::borrowed(turn.server, client.session);
    match subcommand {
        "load" | "flush" => {
            let mark = client.out.len();
            answer_nowhere(entry.command, args, &mut client.reply());
            match subcommand {
                _ if client.out.get(mark) == Some(&b'-') => {}
                "load" => drop(turn.server.replica_scripts.add(args.at(2), Origin::Load)),
                _ => turn.server.replica_scripts.clear(),
            }
        }
        "exists" => {
            let known: Vec<bool> = args.from(2).iter().map(|sha| caller.recall(sha).is_some()).collect();
            client.reply().array(known.len());
            for is_known in known {
                client.reply().integer(is_known.into());
            }
        }
        "show" => {
            let (_, text) = caller.recall(args.at(2))?;
            client.reply().bulk(&text);
        }
        _ => return None,
    }
    Some(Step::Done)
}
