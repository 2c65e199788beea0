//! What clients ask of a Redis Sentinel: who the master, its replicas and the other Sentinels are, and to be told of another master.
//!
//! It monitors and decides nothing: the answers come from the node's view ([`View::sentinel_master`]). It has its own few commands,
//! password and subscriptions, as clients keep Sentinels and masters apart, and so nothing of the keys is within its reach.

use std::collections::BTreeSet;
use std::sync::Arc;

use slotcast_base::glob;
use slotcast_base::id::NodeId;
use slotcast_command::argument::is_word;
use slotcast_command::error::{CommandError, Outcome};
use slotcast_topology::view::View;
use slotcast_topology::{Node, PortKind, Ports};
use slotcast_wire::args::Args;
use slotcast_wire::reply::{Proto, Reply};

use crate::cluster::naming::Naming;
use crate::commands::client::client_name;
use crate::commands::connection::{HELLO_NEEDS_AUTH, NO_PASSWORD_SET, parse_hello};
use crate::context::Context;
use crate::rights::NO_AUTH;
use crate::shared::clients::Client;
use crate::users::DEFAULT;
use crate::users::user::hash;
use crate::{REDIS_VERSION, VERSION};

/// The only channel on which anything is published.
const SWITCH: &[u8] = b"+switch-master";
/// Channels and patterns of one connection; more are refused. A Redis Sentinel has some forty kinds of events.
const MAX_SUBSCRIPTIONS: usize = 64;
/// Bytes of one of them.
const MAX_NAME: usize = 256;

/// The version from which a replica port serves the clients of Sentinels.
const REPLICAS_SINCE: u16 = 6;

const NO_SUCH_MASTER: CommandError = CommandError::text("ERR No such master with that name");
const WRONG_PASSWORD: CommandError =
    CommandError::text("WRONGPASS invalid username-password pair or user is disabled.");

/// The node that is named as the master.
#[derive(Clone, PartialEq, Eq)]
struct Master {
    id: NodeId,
    host: String,
    port: u16,
}

/// The state of one connection to the Sentinel port.
pub struct Sentinel<'a> {
    context: &'a Context,
    client: Arc<Client>,
    tls: bool,
    proto: Proto,
    is_authenticated: bool,
    /// Channels and, with `true`, patterns.
    subscriptions: BTreeSet<(bool, Box<[u8]>)>,
    /// The last master there has been since the connection began.
    announced: Option<Master>,
}

impl<'a> Sentinel<'a> {
    /// As a connection begins.
    pub fn new(context: &'a Context, client: Arc<Client>, port: PortKind) -> Self {
        client.profile.lock().port = port;
        let naming = Naming::of(context, &client);
        Self {
            context,
            client,
            tls: port.tls,
            proto: Proto::Resp2,
            is_authenticated: context.config.startup.sentinel_password.is_empty(),
            subscriptions: BTreeSet::new(),
            announced: context.view().and_then(|view| master(context, &view, port.tls, naming)),
        }
    }

    /// Answers a request; false: the connection is to be closed.
    pub fn answer(&mut self, args: Args<'_>, out: &mut Vec<u8>) -> bool {
        let name = String::from_utf8_lossy(args.name()).to_ascii_lowercase();
        let answered = match name.as_str() {
            "hello" => self.hello(args, out),
            name => self.execute(name, args, &mut Reply::new(out, self.proto)),
        };
        if let Err(error) = answered {
            Reply::new(out, self.proto).error(&error.0);
        }
        name != "quit"
    }

    /// Publishes `+switch-master` if the master is another one by now.
    pub fn announce(&mut self, out: &mut Vec<u8>) {
        let Some(new) =
            self.context.view().and_then(|view| master(self.context, &view, self.tls, self.naming()))
        else {
            return;
        };
        let old = self.announced.replace(new.clone());
        let Some(old) = old.filter(|old| (&old.host, old.port) != (&new.host, new.port)) else { return };
        let text = format!("{} {} {} {} {}", self.name(), old.host, old.port, new.host, new.port);
        let reply = &mut Reply::new(out, self.proto);
        for (is_pattern, name) in &self.subscriptions {
            let words: &[&[u8]] = match is_pattern {
                false if **name == *SWITCH => &[b"message", SWITCH, text.as_bytes()],
                true if glob::matches(name, SWITCH) => &[b"pmessage", name, SWITCH, text.as_bytes()],
                _ => continue,
            };
            reply.push(words.len());
            words.iter().for_each(|word| reply.bulk(word));
        }
    }

    fn naming(&self) -> Naming {
        Naming::of(self.context, &self.client)
    }

    fn name(&self) -> &'a str {
        &self.context.config.startup.sentinel_name
    }

    fn execute(&mut self, name: &str, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
        let is_confined = self.proto == Proto::Resp2 && !self.subscriptions.is_empty();
        match (name, args.len()) {
            ("quit", _) => reply.ok(),
            ("auth", 2) if self.context.config.startup.sentinel_password.is_empty() => {
                return Err(NO_PASSWORD_SET);
            }
            ("auth", 2) => self.log_in(DEFAULT, args.at(1)).map(|()| reply.ok())?,
            ("auth", 3) => self.log_in(args.at(1), args.at(2)).map(|()| reply.ok())?,
            _ if !self.is_authenticated => return Err(NO_AUTH),
            ("ping", 1 | 2) if is_confined => bulks(reply, &[b"pong", args.at(1)]),
            ("ping", 1) => reply.simple("PONG"),
            ("ping" | "echo", 2) => reply.bulk(args.at(1)),
            ("subscribe" | "psubscribe", 2..) | ("unsubscribe" | "punsubscribe", _) => {
                self.subscribe(name, args, reply)?
            }
            ("sentinel", 2..) => self.sentinel(args, reply)?,
            ("client", 2..) => self.client(args, reply)?,
            ("info", _) => reply.verbatim("txt", self.info().as_bytes()),
            ("role", 1) => {
                reply.array(2);
                reply.bulk(b"sentinel");
                bulks(reply, &[self.name().as_bytes()]);
            }
            ("auth" | "ping" | "echo" | "subscribe" | "psubscribe" | "sentinel" | "client" | "role", _) => {
                return Err(CommandError::arity(name));
            }
            _ => return Err(CommandError::unknown_command(args)),
        }
        Ok(())
    }

    /// Hashes are compared: how long that takes tells nothing of a password.
    fn log_in(&mut self, user: &[u8], password: &[u8]) -> Outcome {
        let (known, given) = (&self.context.config.startup.sentinel_password, hash(password));
        let is_right = known.iter().any(|known| hash(known.as_bytes()) == given);
        if user != DEFAULT || !(is_right || known.is_empty()) {
            self.context.note_denial(
                "toplevel",
                "auth",
                b"sentinel",
                user,
                format!("addr={}", self.client.addr),
            );
            return Err(WRONG_PASSWORD);
        }
        if is_right {
            self.context.clients.recognise(self.client.id);
        }
        self.is_authenticated = true;
        Ok(())
    }

    fn hello(&mut self, args: Args<'_>, out: &mut Vec<u8>) -> Outcome {
        let asked = parse_hello(args)?;
        if let Some((user, password)) = asked.login {
            self.log_in(user, password)?;
        }
        if !self.is_authenticated {
            return Err(HELLO_NEEDS_AUTH);
        }
        if let Some(name) = asked.name {
            self.client.profile.lock().name = name;
        }
        self.proto = asked.proto.unwrap_or(self.proto);
        let reply = &mut Reply::new(out, self.proto);
        reply.map(6);
        ["server", "redis", "version", REDIS_VERSION, "proto"]
            .iter()
            .for_each(|word| reply.bulk(word.as_bytes()));
        reply.integer(if self.proto == Proto::Resp3 { 3 } else { 2 });
        reply.bulk(b"id");
        reply.integer(self.client.id as i64);
        ["mode", "sentinel", "modules"].iter().for_each(|word| reply.bulk(word.as_bytes()));
        reply.array(0);
        Ok(())
    }

    fn client(&self, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
        let mut profile = self.client.profile.lock();
        match (&args.at(1).to_ascii_lowercase()[..], args.len()) {
            (b"id", 2) => reply.integer(self.client.id as i64),
            (b"getname", 2) if profile.name.is_empty() => reply.null(),
            (b"getname", 2) => reply.bulk(profile.name.as_bytes()),
            (b"setname", 3) => {
                profile.name = client_name(args.at(2))?;
                reply.ok();
            }
            (b"setinfo", 4) => reply.ok(),
            _ => return Err(CommandError::unknown_subcommand("client", args.at(1))),
        }
        Ok(())
    }

    /// SUBSCRIBE, PSUBSCRIBE, UNSUBSCRIBE and PUNSUBSCRIBE.
    fn subscribe(&mut self, command: &str, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
        let (is_pattern, leaves) = (command.starts_with('p'), command.contains("un"));
        let mut names: Vec<Option<Box<[u8]>>> = args.from(1).iter().map(|name| Some(name.into())).collect();
        let is_too_much = self.subscriptions.len() + names.len() > MAX_SUBSCRIPTIONS
            || args.iter().any(|name| name.len() > MAX_NAME);
        if is_too_much && !leaves {
            return Err(CommandError::text("ERR Too many or too long subscriptions for a Sentinel"));
        }
        if names.is_empty() {
            let of_kind = self.subscriptions.iter().filter(|(kind, _)| *kind == is_pattern);
            names.extend(of_kind.map(|(_, name)| Some(name.clone())));
            names.resize(names.len().max(1), None);
        }
        for name in names {
            reply.push(3);
            reply.bulk(command.as_bytes());
            match name {
                Some(name) => {
                    reply.bulk(&name);
                    let entry = (is_pattern, name);
                    _ = if leaves {
                        self.subscriptions.remove(&entry)
                    } else {
                        self.subscriptions.insert(entry)
                    };
                }
                None => reply.null(),
            }
            reply.integer(self.subscriptions.len() as i64);
        }
        // A subscriber is not closed for being idle.
        let patterns = self.subscriptions.iter().filter(|(is_pattern, _)| *is_pattern).count();
        self.client.profile.lock().subscriptions = [self.subscriptions.len() - patterns, patterns, 0];
        Ok(())
    }

    fn sentinel(&self, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
        let view = self.context.view().ok_or(NO_SUCH_MASTER)?;
        let is_known = args.at(2) == self.name().as_bytes();
        let master = master(self.context, &view, self.tls, self.naming())
            .filter(|_| is_known || is_word(args.at(1), "masters"));
        match (&args.at(1).to_ascii_lowercase()[..], args.len()) {
            (b"myid", 2) => reply.bulk(view.me.to_string().as_bytes()),
            (b"masters", 2) => {
                reply.array(master.iter().len());
                master.iter().for_each(|master| self.describe(&view, master, reply));
            }
            (b"master", 3) => self.describe(&view, &master.ok_or(NO_SUCH_MASTER)?, reply),
            (b"get-master-addr-by-name", 3) => match master {
                Some(Master { host, port, .. }) => {
                    bulks(reply, &[host.as_bytes(), port.to_string().as_bytes()])
                }
                None => reply.null_array(),
            },
            (b"replicas" | b"slaves" | b"sentinels" | b"ckquorum", 3) if !is_known => {
                return Err(NO_SUCH_MASTER);
            }
            (b"replicas" | b"slaves", 3) => match master {
                Some(master) => self.describe_replicas(&view, &master, reply),
                None => reply.array(0),
            },
            (b"ckquorum", 3) => check_quorum(&view, master.is_some(), self.tls, reply)?,
            (b"sentinels", 3) => {
                reply.array(others(&view, self.tls).count());
                for (id, node) in others(&view, self.tls) {
                    let flags = if view.unreachable.contains(id) || !node.is_addressable() {
                        "s_down,sentinel,disconnected"
                    } else {
                        "sentinel"
                    };
                    let (id, port) = (id.to_string(), node.standalone.sentinel.of(self.tls).to_string());
                    fields(
                        reply,
                        &[
                            ("name", &id),
                            ("ip", &self.naming().host(node)),
                            ("port", &port),
                            ("runid", &id),
                            ("flags", flags),
                        ],
                    );
                }
            }
            (b"failover" | b"monitor" | b"remove" | b"reset" | b"set" | b"config" | b"flushconfig", _) => {
                return Err(CommandError::text(
                    "ERR The cluster elects its leaders itself; CLUSTER FAILOVER at a node's own port moves them",
                ));
            }
            _ => return Err(CommandError::unknown_subcommand("sentinel", args.at(1))),
        }
        Ok(())
    }

    fn describe(&self, view: &View, master: &Master, reply: &mut Reply<'_>) {
        let voters = view.topology.shards.values().next().map_or(0, |shard| shard.voting().count());
        let described = [
            ("name", self.name()),
            ("ip", &master.host),
            ("port", &master.port.to_string()),
            ("runid", &master.id.to_string()),
            ("flags", "master"),
            ("role-reported", "master"),
            ("num-slaves", &replicas(view, master, self.tls).count().to_string()),
            ("num-other-sentinels", &others(view, self.tls).count().to_string()),
            ("quorum", &(voters / 2 + 1).to_string()),
        ];
        fields(reply, &described);
    }

    fn describe_replicas(&self, view: &View, master: &Master, reply: &mut Reply<'_>) {
        reply.array(replicas(view, master, self.tls).count());
        for (id, node, port) in replicas(view, master, self.tls) {
            let (host, is_down) =
                (self.naming().host(node), view.unreachable.contains(&id) || !node.is_addressable());
            let described = [
                ("name", &*format!("{host}:{port}")),
                ("ip", &host),
                ("port", &port.to_string()),
                ("runid", &id.as_replica().to_string()),
                ("flags", if is_down { "s_down,slave,disconnected" } else { "slave" }),
                ("role-reported", "slave"),
                ("master-link-status", if is_down { "err" } else { "ok" }),
                ("master-host", &master.host),
                ("master-port", &master.port.to_string()),
                ("slave-priority", "100"),
            ];
            fields(reply, &described);
        }
    }

    fn info(&self) -> String {
        let view = self.context.view();
        let line = view.and_then(|view| {
            let master = master(self.context, &view, self.tls, self.naming())?;
            let (replicas, sentinels) =
                (replicas(&view, &master, self.tls).count(), others(&view, self.tls).count() + 1);
            let Master { host, port, .. } = master;
            Some(format!(
                "master0:name={},status=ok,address={host}:{port},slaves={replicas},sentinels={sentinels}\r\n",
                self.name()
            ))
        });
        format!(
            "# Server\r\nredis_version:{REDIS_VERSION}\r\nslotcast_version:{VERSION}\r\nredis_mode:sentinel\r\nrun_id:{}\r\n\r\n\
             # Sentinel\r\nsentinel_masters:{}\r\n{}",
            self.context.run_id,
            line.iter().len(),
            line.as_deref().unwrap_or_default()
        )
    }
}

/// With its port of the client's kind, or else the other: clients set TLS for Sentinels and for masters separately.
fn port_for(ports: Ports, tls: bool) -> Option<u16> {
    [tls, !tls].map(|tls| ports.of(tls)).into_iter().find(|port| *port != 0)
}

/// None during an outage: this node's view may be out of date.
fn master(context: &Context, view: &View, tls: bool, naming: Naming) -> Option<Master> {
    let (id, node) = view.sentinel_master().filter(|_| context.clients.outage.current(view).is_none())?;
    Some(Master { id, host: naming.host(node), port: port_for(node.standalone.data, tls)? })
}

/// The replica ports of the other nodes that have a Sentinel port. No standalone port will do: it says that it is a master, which
/// clients refuse of a replica.
fn replicas<'v>(view: &'v View, master: &Master, tls: bool) -> impl Iterator<Item = (NodeId, &'v Node, u16)> {
    let is_other = move |id: &NodeId| *id != master.id && view.topology.version >= REPLICAS_SINCE;
    view.topology.staying().filter(is_other).filter_map(move |id| {
        let node = view.topology.nodes.get(&id).filter(|node| !node.standalone.sentinel.are_none())?;
        Some((id, node, port_for(node.replica_ports, tls)?))
    })
}

/// SENTINEL CKQUORUM: whether a leader could be elected in every shard. It begins with Redis's words, which monitoring tools read.
fn check_quorum(view: &View, has_master: bool, tls: bool, reply: &mut Reply<'_>) -> Outcome {
    let usable = 1 + others(view, tls).filter(|(id, _)| !view.unreachable.contains(id)).count();
    if !has_master || !view.topology.shards.keys().all(|shard| view.reaches_quorum(*shard)) {
        let text = format!(
            "NOQUORUM {usable} usable Sentinels. Not enough available Sentinels to reach the majority and authorize a failover"
        );
        return Err(CommandError(text.into()));
    }
    reply.simple(&format!("OK {usable} usable Sentinels. Quorum and failover authorization can be reached"));
    Ok(())
}

/// The other nodes that are Sentinels for clients of this kind.
fn others(view: &View, tls: bool) -> impl Iterator<Item = (&NodeId, &Node)> {
    view.topology
        .nodes
        .iter()
        .filter(move |(id, node)| **id != view.me && node.standalone.sentinel.of(tls) != 0)
}

fn bulks(reply: &mut Reply<'_>, words: &[&[u8]]) {
    reply.array(words.len());
    words.iter().for_each(|word| reply.bulk(word));
}

fn fields(reply: &mut Reply<'_>, fields: &[(&str, &str)]) {
    reply.map(fields.len());
    fields.iter().flat_map(|(name, value)| [name, value]).for_each(|word| reply.bulk(word.as_bytes()));
}
