//! The commands of the Sentinel port: which ordinary ones it has, and those that only it has or that answer differently there.

use slotcast_base::glob;
use slotcast_base::version;
use slotcast_command::error::CommandError;
use slotcast_command::spec::Flags;
use slotcast_net::bus::UNREACHABLE_AFTER;
use slotcast_topology::change::Change;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;
use tokio::time::Instant;

use crate::context::Context;
use crate::entry::Entry;
use crate::info::is_asked_for;
use crate::row::{Refused, Row, SessionFn};
use crate::sentinel::deployment::{Deployment, Instance};
use crate::shared::clients::Profile;
use crate::verdict::Verdict;
use crate::{REDIS_VERSION, Session, VERSION};

type Ran = Result<Verdict, CommandError>;

const NO_SUCH_MASTER: CommandError = CommandError::text("ERR No such master with that name");
const FOR_THE_NODE: &str = "it concerns the whole node, so send it to the node's own port";

/// The ordinary subcommands that the port has. They are named one by one, since a new one may reach further than a Sentinel should.
#[rustfmt::skip] // one container a line
const SHARED: &[(&str, &[&str])] = &[
    ("acl", &["cat", "genpass", "help", "whoami"]),
    ("client", &["caching", "getname", "getredir", "help", "id", "info", "kill", "list", "no-evict", "no-touch", "reply", "setinfo",
        "setname", "tracking", "trackinginfo"]),
    ("command", &["count", "docs", "getkeys", "getkeysandflags", "help", "info", "list"]),
];

/// An ordinary command as the Sentinel port has it, if it does.
pub fn adapt(entry: &Entry) -> Option<Entry> {
    let answered_by = |run: SessionFn| Some(Entry { session: Some(run), ..*entry });
    let refused: &[Refused] = match entry.name {
        "auth" | "echo" | "hello" | "ping" | "quit" => return Some(*entry),
        "subscribe" | "psubscribe" | "unsubscribe" | "punsubscribe" => return Some(*entry),
        "info" => return answered_by(info),
        "publish" => return answered_by(publish),
        "role" => return answered_by(role),
        "acl" => &[Refused {
            names: &["deluser", "dryrun", "getuser", "list", "load", "log", "save", "setuser", "users"],
            why: FOR_THE_NODE,
        }],
        "client" => &[Refused { names: &["pause", "unblock", "unpause"], why: FOR_THE_NODE }],
        _ => &[],
    };
    let (_, names) = SHARED.iter().find(|(container, _)| *container == entry.name)?;
    let shared = entry.subcommands.iter().filter(|sub| names.contains(&sub.command.name));
    Some(Entry { subcommands: Vec::from_iter(shared.copied()).leak(), refused, ..*entry })
}

/// The command that no other port has.
pub static SENTINEL: Row = Row::container("sentinel", SUBCOMMANDS)
    .flags(Flags::ADMIN)
    .refuses(&[
        Refused {
            names: &[
                "config",
                "debug",
                "flushconfig",
                "is-master-down-by-addr",
                "is-primary-down-by-addr",
                "monitor",
                "remove",
                "set",
                "simulate-failure",
            ],
            why: "the cluster watches its nodes and elects its leaders itself",
        },
        Refused { names: &["info-cache"], why: "send INFO to the master or the replica" },
    ])
    .docs("sentinel", "2.8.4", "Depends on subcommand.", "A container for Sentinel commands.");

#[rustfmt::skip] // a row reads as a row
const SUBCOMMANDS: &[Row] = &[
    Row::new("ckquorum", 3, check_quorum).flags(Flags::ADMIN)
        .docs("sentinel", "2.8.4", "O(N) where N is the number of shards", "Checks that every shard could elect a leader."),
    Row::new("failover", 3, fail_over).flags(Flags::ADMIN)
        .docs("sentinel", "2.8.4", "O(1)", "Names another node as the master."),
    Row::new("get-master-addr-by-name", 3, master_address).flags(Flags::ADMIN)
        .docs("sentinel", "2.8.4", "O(1)", "Returns the master's host and port."),
    Row::new("get-primary-addr-by-name", 3, master_address).flags(Flags::ADMIN)
        .docs("sentinel", "8.0.0", "O(1)", "Valkey's name of GET-MASTER-ADDR-BY-NAME."),
    Row::new("master", 3, master).flags(Flags::ADMIN)
        .docs("sentinel", "2.8.4", "O(1)", "Describes the master."),
    Row::new("masters", 2, masters).flags(Flags::ADMIN)
        .docs("sentinel", "2.8.4", "O(1)", "Describes the master, in a list of one."),
    Row::new("myid", 2, own_id).flags(Flags::ADMIN)
        .docs("sentinel", "6.2.0", "O(1)", "Returns this node's id."),
    Row::new("pending-scripts", 2, pending_scripts).flags(Flags::ADMIN)
        .docs("sentinel", "2.8.4", "O(1)", "Returns an empty list: a node runs no notification scripts."),
    Row::new("primaries", 2, masters).flags(Flags::ADMIN)
        .docs("sentinel", "8.0.0", "O(1)", "Valkey's name of MASTERS."),
    Row::new("primary", 3, master).flags(Flags::ADMIN)
        .docs("sentinel", "8.0.0", "O(1)", "Valkey's name of MASTER."),
    Row::new("replicas", 3, replicas).flags(Flags::ADMIN)
        .docs("sentinel", "5.0.0", "O(N) where N is the number of nodes", "Describes the replicas."),
    Row::new("reset", 3, reset).flags(Flags::ADMIN)
        .docs("sentinel", "2.8.4", "O(1)", "Counts the masters that match a pattern. Removed nodes are forgotten without it."),
    Row::new("sentinels", 3, sentinels).flags(Flags::ADMIN)
        .docs("sentinel", "2.8.4", "O(N) where N is the number of nodes", "Describes the other Sentinels."),
    Row::new("slaves", 3, replicas).flags(Flags::ADMIN)
        .docs("sentinel", "2.8.0", "O(N) where N is the number of nodes", "The former name of REPLICAS."),
];

/// The deployment that a request names. While there is none, callers close the connection: clients then try the next Sentinel,
/// whereas some take an empty reply as final.
fn named(session: &Session, context: &Context, args: Args<'_>) -> Result<Option<Deployment>, CommandError> {
    if args.at(2) != context.config.startup.sentinel_name.as_bytes() {
        return Err(NO_SUCH_MASTER);
    }
    Ok(Deployment::seen_by(session, context))
}

fn master_address(session: &mut Session, context: &Context, args: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    match named(session, context, args) {
        Ok(Some(Deployment { master, .. })) => {
            reply.array(2);
            reply.bulk(master.host.as_bytes());
            reply.bulk_integer(master.port.into());
        }
        Ok(None) => return Ok(Verdict::Close),
        Err(_) => reply.null_array(),
    }
    Ok(Verdict::Replied)
}

fn master(session: &mut Session, context: &Context, args: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    let Some(deployment) = named(session, context, args)? else { return Ok(Verdict::Close) };
    describe_master(&deployment, reply);
    Ok(Verdict::Replied)
}

fn masters(session: &mut Session, context: &Context, _: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    let Some(deployment) = Deployment::seen_by(session, context) else { return Ok(Verdict::Close) };
    reply.array(1);
    describe_master(&deployment, reply);
    Ok(Verdict::Replied)
}

fn describe_master(deployment: &Deployment, reply: &mut Reply<'_>) {
    let further = [
        ("role-reported", "master"),
        ("config-epoch", &deployment.view.topology.epoch.to_string()),
        ("num-slaves", &deployment.replicas.len().to_string()),
        ("num-other-sentinels", &deployment.sentinels.len().to_string()),
        ("quorum", &deployment.quorum.to_string()),
    ];
    describe(&deployment.master, "master", &deployment.name, &further, reply);
}

fn replicas(session: &mut Session, context: &Context, args: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    let Some(deployment) = named(session, context, args)? else { return Ok(Verdict::Close) };
    reply.array(deployment.replicas.len());
    for replica in &deployment.replicas {
        let further = [
            ("role-reported", "slave"),
            ("master-link-down-time", &replica.down_time(Instant::now()).unwrap_or(0).to_string()),
            ("master-link-status", if replica.is_down() { "err" } else { "ok" }),
            ("master-host", &deployment.master.host),
            ("master-port", &deployment.master.port.to_string()),
            ("slave-priority", "100"),
            ("replica-announced", "1"),
        ];
        describe(replica, "slave", &replica.address(), &further, reply);
    }
    Ok(Verdict::Replied)
}

fn sentinels(session: &mut Session, context: &Context, args: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    let Some(deployment) = named(session, context, args)? else { return Ok(Verdict::Close) };
    reply.array(deployment.sentinels.len());
    for sentinel in &deployment.sentinels {
        describe(sentinel, "sentinel", &sentinel.node.to_string(), &[], reply);
    }
    Ok(Verdict::Replied)
}

/// Writes the fields that every instance has, and `further` ones.
fn describe(instance: &Instance, role: &str, name: &str, further: &[(&str, &str)], reply: &mut Reply<'_>) {
    let id = if role == "slave" { instance.node.as_replica() } else { instance.node };
    let flags = if instance.is_down() { format!("s_down,{role},disconnected") } else { role.to_owned() };
    let fields = [
        ("name", name),
        ("ip", &instance.host),
        ("port", &instance.port.to_string()),
        ("runid", &id.to_string()),
        ("flags", &flags),
        ("down-after-milliseconds", &UNREACHABLE_AFTER.as_millis().to_string()),
    ];
    // rueidis tells a dead replica by the presence of this field, not by the flags.
    let down_time = instance.down_time(Instant::now()).map(|millis| millis.to_string());
    let down_time = down_time.as_deref().map(|millis| ("s-down-time", millis));
    reply.map(fields.len() + down_time.iter().len() + further.len());
    for (field, value) in fields.iter().chain(&down_time).chain(further) {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

/// The replies have Redis's words, which monitoring tools read.
fn check_quorum(session: &mut Session, context: &Context, args: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    let deployment = named(session, context, args)?;
    let usable = deployment.as_ref().map_or(1, Deployment::usable_sentinels);
    let can_elect = deployment.is_some_and(|Deployment { master, view, .. }| {
        !master.is_down() && view.topology.shards.keys().all(|shard| view.reaches_quorum(*shard))
    });
    if !can_elect {
        let text = format!(
            "NOQUORUM {usable} usable Sentinels. Not enough available Sentinels to reach the majority and authorize a failover"
        );
        return Err(CommandError(text.into()));
    }
    reply.simple(&format!("OK {usable} usable Sentinels. Quorum and failover authorization can be reached"));
    Ok(Verdict::Replied)
}

/// No leadership moves. The first shard's leader is preferred, as requests take the shortest way there.
fn fail_over(session: &mut Session, context: &Context, args: Args<'_>, _: &mut Reply<'_>) -> Ran {
    const NO_SUCCESSOR: CommandError = CommandError::text("NOGOODSLAVE No suitable replica to promote");
    let Deployment { master, view, .. } = named(session, context, args)?.ok_or(NO_SUCCESSOR)?;
    if view.topology.version < version::SENTINEL_MASTER {
        return Err(CommandError::too_new("sentinel|failover"));
    }
    let leader = view.topology.shards.keys().next().and_then(|first| view.leader(*first));
    let node = view
        .master_candidates()
        .into_iter()
        .map(|(id, _)| id)
        .filter(|id| !master.is_down() && *id != master.node && view.would_keep_as_master(*id))
        .min_by_key(|id| Some(*id) != leader)
        .ok_or(NO_SUCCESSOR)?;
    Ok(Verdict::ChangeTopology(Box::new(Change::NameMaster {
        node,
        instead_of: view.topology.sentinel_master,
    })))
}

fn own_id(_: &mut Session, context: &Context, _: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    reply.bulk(context.me.to_string().as_bytes());
    Ok(Verdict::Replied)
}

fn pending_scripts(_: &mut Session, _: &Context, _: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    reply.array(0);
    Ok(Verdict::Replied)
}

fn reset(_: &mut Session, context: &Context, args: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    reply.integer(glob::matches(args.at(2), context.config.startup.sentinel_name.as_bytes()).into());
    Ok(Verdict::Replied)
}

fn publish(_: &mut Session, _: &Context, _: Args<'_>, _: &mut Reply<'_>) -> Ran {
    Err(CommandError::text("ERR Only HELLO messages are accepted by Sentinel instances."))
}

fn role(_: &mut Session, context: &Context, _: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    reply.array(2);
    reply.bulk(b"sentinel");
    reply.array(1);
    reply.bulk(context.config.startup.sentinel_name.as_bytes());
    Ok(Verdict::Replied)
}

/// The ordinary INFO describes the node's machine and traffic, which a port without a password must not show.
fn info(session: &mut Session, context: &Context, args: Args<'_>, reply: &mut Reply<'_>) -> Ran {
    let uptime = context.clock.now().saturating_sub(context.started) / 1000;
    let server = vec![
        format!("redis_version:{REDIS_VERSION}"),
        format!("slotcast_version:{VERSION}"),
        "redis_mode:sentinel".to_owned(),
        format!("arch_bits:{}", usize::BITS),
        format!("run_id:{}", context.run_id),
        format!("tcp_port:{}", session.client.local_addr.port()),
        format!("server_time_usec:{}", context.clock.machine() * 1000),
        format!("uptime_in_seconds:{uptime}"),
        format!("uptime_in_days:{}", uptime / 86_400),
    ];
    let clients = client_counts(session, context);
    let deployment = Deployment::seen_by(session, context);
    let mut sentinel = vec![format!("sentinel_masters:{}", deployment.iter().len())];
    // A node has no TILT mode, notification scripts or simulated failures. Exporters expect the fields all the same.
    for field in ["tilt", "total_tilt", "running_scripts", "scripts_queue_length", "simulate_failure_flags"] {
        sentinel.push(format!("sentinel_{field}:0"));
    }
    sentinel.push("sentinel_tilt_since_seconds:-1".to_owned());
    if let Some(Deployment { name, master, replicas, sentinels, .. }) = deployment {
        let status = if master.is_down() { "sdown" } else { "ok" };
        sentinel.push(format!(
            "master0:name={name},status={status},address={},slaves={},sentinels={}",
            master.address(),
            replicas.len(),
            sentinels.len() + 1
        ));
    }
    let sections: Vec<String> = [("Server", server), ("Clients", clients), ("Sentinel", sentinel)]
        .iter()
        .filter(|(title, _)| is_asked_for(title, args.from(1)))
        .map(|(title, lines)| format!("# {title}\r\n{}\r\n", lines.join("\r\n")))
        .collect();
    reply.bulk(sections.join("\r\n").as_bytes());
    Ok(Verdict::Replied)
}

/// The lines of INFO's section Clients, which counts only the connections of the Sentinel port.
fn client_counts(session: &Session, context: &Context) -> Vec<String> {
    let clients = context.connections(Some(session.port));
    let count = |matches: fn(&Profile) -> bool| {
        clients.iter().filter(|client| matches(&client.profile.lock())).count()
    };
    let mut lines = vec![
        format!("connected_clients:{}", clients.len()),
        format!("maxclients:{}", context.config.live().maxclients),
        format!("tracking_clients:{}", count(|profile| profile.tracking.on)),
        format!("pubsub_clients:{}", count(Profile::is_subscriber)),
    ];
    // The port has no command that blocks on a key or watches one.
    for field in [
        "blocked_clients",
        "watching_clients",
        "clients_in_timeout_table",
        "total_watched_keys",
        "total_blocking_keys",
        "total_blocking_keys_on_nokey",
    ] {
        lines.push(format!("{field}:0"));
    }
    lines
}
