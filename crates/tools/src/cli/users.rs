//! The ACL users of a backup or of an import's source: the lines of ACL LIST, which hold the hashes of passwords and are a valid `aclfile`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use slotcast_config::encoding;

use crate::client::connection::{Connection, PATIENCE};
use crate::client::nodes::Nodes;
use crate::client::reply::{bytes, elements, field, printable};
use crate::client::server_error::ServerError;

const DEFAULT: &[u8] = b"default";

/// Each user's rules, by name.
pub type Users = BTreeMap<Vec<u8>, Vec<Vec<u8>>>;

/// Which users are set.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Wanted {
    /// None at all.
    None,
    /// Those that do not exist.
    Missing,
    /// All but `default` and the one that logs in: the backup's rules could open the target to everybody, or lock its operator out.
    Others,
    /// Those too.
    All,
}

/// A line for each user.
pub fn fetch(nodes: &Nodes) -> Result<Vec<Vec<u8>>, String> {
    let list =
        nodes.command(&["ACL", "LIST"]).map_err(|error| format!("{error} (--no-users leaves users out)"))?;
    Ok(elements(&list).iter().map(|line| bytes(line).to_vec()).collect())
}

/// Reads a backup's file.
pub fn read(path: &Path) -> Result<Users, String> {
    let text = std::fs::read(path).map_err(|error| error.to_string());
    let users = text.and_then(|text| parse(encoding::lines(&text)?.iter().map(Vec::as_slice)));
    users.map_err(|why| format!("{}: {why}", path.display()))
}

fn parse<'a>(lines: impl Iterator<Item = &'a [u8]>) -> Result<Users, String> {
    let mut users = Users::new();
    for (number, line) in (1..).zip(lines) {
        // The server joins the words of a selector again.
        let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        match (words.next(), words.next()) {
            (None | Some([b'#', ..]), _) => {}
            (Some(b"user"), Some(name)) => _ = users.insert(name.to_vec(), words.map(Vec::from).collect()),
            _ => return Err(format!("line {number} does not begin with `user` and a name")),
        }
    }
    Ok(users)
}

/// Sets users on the target, and so on all nodes of its cluster. Returns how many, and a sentence on each that differs but was kept.
pub fn restore(nodes: &Nodes, users: &Users, wanted: Wanted) -> Result<(usize, Vec<String>), String> {
    let (address, me) = (nodes.entry(), nodes.target.user.as_deref().unwrap_or(DEFAULT));
    let failed = |why: ServerError| format!("{address}: the keys are restored, but not all users: {why}");
    let mut node = Connection::open(address, &nodes.target, PATIENCE).map_err(failed)?;
    let (restored, kept) = set(&mut node, me, users, wanted).map_err(|why| failed(why.into()))?;
    let sentence = |name: &[u8]| {
        let remedy = if name == me || name == DEFAULT {
            "--all-users overwrites it"
        } else {
            "--replace overwrites it, and the keys too"
        };
        format!("the user {} differs from the backup's, and was kept ({remedy})", printable(name))
    };
    Ok((restored, kept.into_iter().map(sentence).collect()))
}

/// The users of a running source. Each master of a Redis cluster has its own, and they must not contradict each other.
pub fn of_source(nodes: &Nodes) -> Result<Users, String> {
    let mut users = Users::new();
    for master in nodes.masters() {
        let list = nodes.command_at(&master, &["ACL", "LIST"]);
        let list = list
            .map_err(|why| format!("the source's users cannot be read ({why}); give its user +acl|list"))?;
        for (name, rules) in parse(elements(&list).iter().map(bytes))? {
            if *users.entry(name.clone()).or_insert_with(|| rules.clone()) != rules {
                return Err(format!(
                    "the source's masters differ in the user {}; make them agree",
                    printable(&name)
                ));
            }
        }
    }
    Ok(users)
}

/// Sets a source's users on the target, which may be a Redis cluster. Returns how many, and those that differ but were kept.
pub fn copy(nodes: &Nodes, users: &Users, wanted: Wanted) -> Result<(usize, BTreeSet<String>), String> {
    let me = nodes.target.user.as_deref().unwrap_or(DEFAULT);
    let failed = |why: ServerError| {
        format!(
            "the target has not taken all users ({why}); set the rest by ACL SETUSER, and leave --users and --all-users out"
        )
    };
    let report = nodes.command(&["INFO", "server"]).map_err(failed)?;
    let shares_users = field(&report, "slotcast_version").is_some();
    let (mut most, mut all_kept) = (0, BTreeSet::new());
    for address in if shares_users { vec![nodes.entry().clone()] } else { nodes.masters() } {
        let mut node = Connection::open(&address, &nodes.target, PATIENCE).map_err(failed)?;
        let (copied, kept) = set(&mut node, me, users, wanted).map_err(|why| failed(why.into()))?;
        most = most.max(copied);
        all_kept.extend(kept.into_iter().map(printable));
    }
    Ok((most, all_kept))
}

fn set<'a>(
    node: &mut Connection,
    me: &[u8],
    users: &'a Users,
    wanted: Wanted,
) -> Result<(usize, Vec<&'a [u8]>), String> {
    let present = parse(elements(&node.command(&["ACL", "LIST"])?).iter().map(bytes))?;
    let mut differing: Vec<_> =
        users.iter().filter(|(name, rules)| present.get(*name) != Some(*rules)).collect();
    differing.sort_by_key(|(name, _)| *name == me);
    let (mut restored, mut kept) = (0, Vec::new());
    for (name, rules) in differing {
        let (shown, is_vital) = (printable(name), name == me || name == DEFAULT);
        if present.contains_key(name) && wanted != Wanted::All && (is_vital || wanted == Wanted::Missing) {
            kept.push(&name[..]);
            continue;
        }
        // `reset` alone grants all channels under `acl-pubsub-default allchannels`.
        let mut words: Vec<&[u8]> = vec![b"ACL", b"SETUSER", name, b"reset", b"resetchannels"];
        words.extend(rules.iter().map(Vec::as_slice));
        node.command(&words).map_err(|why| format!("{shown}: {why}"))?;
        restored += 1;
    }
    Ok((restored, kept))
}
