//! slotcast, the server: the top of the workspace, where sockets meet sessions and shards ([`server`]) and a process is
//! started and stopped ([`node`]). The layers below are crates (see `ARCHITECTURE.md`). It has no stable API.

pub mod log;
pub mod node;
pub mod server;
