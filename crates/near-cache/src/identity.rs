//! Who a cache is: the id and the name under which `INVALIDATIONS CACHES` lists it.

use crate::net::connection::request;

/// One cache's id and name.
#[derive(Clone, Debug)]
pub struct Identity {
    /// 16 random hex digits. It also names the writer in the records of newest wins.
    pub id: String,
    name: String,
}

impl Identity {
    /// Without a name, it is `host:pid`.
    pub fn new(id: u64, name: Option<String>) -> Self {
        let name = name.unwrap_or_else(|| format!("{}:{}", host(), std::process::id()));
        Self { id: format!("{id:016x}"), name }
    }

    /// The request that begins each connection over which the cache follows.
    pub fn request(&self) -> Vec<u8> {
        request(&["INVALIDATIONS", "IDENTIFY", &self.id, &self.name, "rust"])
    }
}

fn host() -> String {
    let from_kernel = std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
    let from_environment = || ["HOSTNAME", "COMPUTERNAME"].iter().find_map(|name| std::env::var(name).ok());
    from_kernel.or_else(from_environment).map_or("localhost".into(), |host| host.trim().to_owned())
}
