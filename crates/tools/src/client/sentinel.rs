//! Questions to a Sentinel: its masters, and the other Sentinels that watch them.

use redis_protocol::resp2::types::OwnedFrame;

use crate::client::connection::Connection;
use crate::client::reply::{bytes, elements, printable};
use crate::client::server_error::ServerError;
use crate::client::target::Address;

fn value(server: &OwnedFrame, name: &str) -> Option<String> {
    let pair = elements(server).as_chunks::<2>().0.iter().find(|pair| bytes(&pair[0]) == name.as_bytes())?;
    Some(printable(bytes(&pair[1])))
}

fn address(server: &OwnedFrame) -> Option<Address> {
    Some(Address { host: value(server, "ip")?.into(), port: value(server, "port")?.parse().ok()? })
}

/// The master that it names, if it has just one.
pub fn only_master(node: &mut Connection) -> Option<Address> {
    let reply = node.command(&["SENTINEL", "MASTERS"]).ok()?;
    let [master] = elements(&reply) else { return None };
    address(master)
}

/// The wanted name if it has such a master, or else that of its only one.
pub fn choose_master(node: &mut Connection, wanted: Option<&str>) -> Result<String, ServerError> {
    if let Some(name) = wanted.filter(|name| master(node, name).is_ok()) {
        return Ok(name.into());
    }
    let reply = node.attempt(&["SENTINEL", "MASTERS"])?;
    let mut names = Vec::from_iter(elements(&reply).iter().filter_map(|master| value(master, "name")));
    names.sort();
    match &names[..] {
        [] => Err("this Sentinel watches no master; name another, or the master itself".into()),
        [only] if wanted.is_none_or(|name| name == only) => Ok(only.clone()),
        _ => Err(format!("this Sentinel watches {}; choose one with --master-name", names.join(", ")).into()),
    }
}

/// Where the master of this name is now.
pub fn master(node: &mut Connection, name: &str) -> Result<Address, ServerError> {
    let reply = node.attempt(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", name])?;
    let word = |index| elements(&reply).get(index).map(|word| printable(bytes(word)));
    let address = || Some(Address { host: word(0)?.into(), port: word(1)?.parse().ok()? });
    address().ok_or(format!("it knows no master {name}").into())
}

/// The other Sentinels that watch this master, if it tells.
pub fn peers(node: &mut Connection, name: &str) -> Vec<Address> {
    let reply = node.attempt(&["SENTINEL", "SENTINELS", name]).unwrap_or(OwnedFrame::Null);
    elements(&reply).iter().filter_map(address).collect()
}
