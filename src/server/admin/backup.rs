//! SYNC, by which `redis-cli --cluster backup` asks each node for the keys that it serves, as a file of Redis.
//!
//! Each slot is written as it is at one moment. That needs no cut, so a slow reader holds up no snapshot; but with one shard, a write
//! across slots may be there in part. The next part is made when the socket has taken the last one. No changes follow the file.

use std::sync::Arc;

use slotcast_command::error::CommandError;
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::rdb::checksum::Sum;
use slotcast_keyspace::rdb::file::{LAST, put_database, put_head, put_record};
use slotcast_keyspace::rdb::payload::put_library;
use slotcast_shard::Shard;
use slotcast_wire::slot::SLOTS;
use tokio::task::spawn_blocking;

use crate::server::Server;

/// A part ends with the slot that makes it so long.
const PART_BYTES: usize = 256 << 10;

const SINGLE: CommandError =
    CommandError::text("ERR A single node sends no file: use BGSAVE, and copy dump.rdb");
const MOVING: CommandError =
    CommandError::text("ERR Slots or leaderships are moving: try again when CLUSTER HEALTH says good");

/// A file that is being sent.
#[derive(Default)]
pub struct Backup {
    /// The slots that are left, the next one last.
    slots: Vec<(u16, Arc<Shard>)>,
    /// The database that the file has come to.
    database: u32,
    sum: Sum,
    /// Stands before the file and behind it, as its length is not known.
    mark: String,
}

impl Backup {
    /// Appends the beginning.
    pub fn begin(server: &Server, out: &mut Vec<u8>) -> Result<Backup, CommandError> {
        let view = server.context.view().ok_or(SINGLE)?;
        let (topology, shards) = (&view.topology, server.shards.load());
        // The nodes are asked one after the other: what is about to come here would be in nobody's file.
        let is_coming = topology.shards.iter().any(|(id, shard)| {
            (shard.home == view.me || view.leader(*id) == Some(view.me)) && !view.serves(*id)
        });
        let is_served =
            !topology.shards.is_empty() && topology.shards.keys().all(|id| view.leader(*id).is_some());
        if is_coming || !is_served || !topology.migrations.open.is_empty() {
            return Err(MOVING);
        }
        let mut backup = Backup { mark: format!("{:040x}", rand::random::<u128>()), ..Backup::default() };
        for slot in (0..SLOTS as u16).rev() {
            if let Some(id) = topology.slots.owner(slot).filter(|id| view.serves(*id)) {
                backup.slots.extend(
                    shards.get(&id).ok_or(MOVING)?.databases().map(|database| (slot, database.clone())),
                );
            }
        }
        backup.slots.sort_by_key(|(_, database)| std::cmp::Reverse(database.keyspace.number));
        out.extend_from_slice(format!("$EOF:{}\r\n", backup.mark).as_bytes());
        let start = out.len();
        put_head(out, server.context.clock.machine());
        if let Some((_, shard)) = backup.slots.last() {
            shard.keyspace.libraries.all().iter().for_each(|library| put_library(&library.text, out));
        }
        put_database(out, 0, 0, 0);
        backup.sum.add(&out[start..]);
        Ok(backup)
    }

    /// Appends the next part; whether another one follows. If slots have gone elsewhere the file is left without its end.
    pub async fn go_on(&mut self, server: &Arc<Server>, out: &mut Vec<u8>) -> bool {
        let (mut backup, server) = (std::mem::take(self), server.clone());
        let Ok((Some(mut part), backup)) = spawn_blocking(move || (backup.part(&server), backup)).await
        else {
            tracing::warn!("a backup is broken off: some of its slots are not served here any more");
            return false;
        };
        *self = backup;
        out.append(&mut part);
        if self.slots.is_empty() {
            self.sum.add(&LAST);
            out.extend([&LAST[..], &self.sum.get().to_le_bytes(), self.mark.as_bytes()].concat());
        }
        !self.slots.is_empty()
    }

    fn part(&mut self, server: &Server) -> Option<Vec<u8>> {
        let mut part = Vec::new();
        while part.len() < PART_BYTES
            && let Some((slot, shard)) = self.slots.pop()
        {
            // A large collection shares its blocks with its copy, which is written when the slot is free again.
            let locked = shard.lock(&Needs::Slot(slot), shard.stamp.now());
            let copies: Vec<_> =
                locked.walk(slot, |all| all.map(|record| record.copy_under(record.key())).collect());
            drop(locked);
            if !server.context.leads(shard.id) || !shard.ownership.serves(slot) {
                return None;
            }
            if !copies.is_empty()
                && std::mem::replace(&mut self.database, shard.keyspace.number) != self.database
            {
                put_database(&mut part, self.database.into(), 0, 0);
            }
            copies.iter().for_each(|record| put_record(record, &mut part));
        }
        self.sum.add(&part);
        Some(part)
    }
}
