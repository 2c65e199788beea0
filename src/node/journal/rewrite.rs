//! Compacts a journal, or begins one: writes a snapshot of all databases as a new base, while writes go on into a new log.

use std::fs::{self, File};
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotcast_base::durable;
use slotcast_base::time::Clock;
use slotcast_config::Config;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::journal::entry::Entry;
use slotcast_keyspace::journal::queue::Base;
use slotcast_keyspace::snapshot::cut::{Cut, WITHOUT_SCRIPTS};
use slotcast_keyspace::snapshot::hold::{SCRIPT_PATIENCE, hold_between_scripts};

use crate::node::dump::{self, CUTTING};
use crate::node::journal::folder::Folder;
use crate::node::journal::frame::seal;
use crate::node::journal::writer;

/// Blocks. If it fails, the journal is as good as before.
pub fn rewrite(config: &Arc<Config>, first: &Arc<Keyspace>) -> Result<(), String> {
    let (_turn, folder) = (CUTTING.lock(), Folder::of(&config.startup.dir));
    let rewritten = match first.journal.is_on() {
        true => next_generation(&folder, first),
        false => first_generation(config, &folder, first),
    };
    rewritten.map_err(|error| format!("{}: {error}", folder.path().display()))
}

fn first_generation(config: &Arc<Config>, folder: &Folder, first: &Arc<Keyspace>) -> io::Result<()> {
    if folder.chain()?.is_some() {
        return Err(io::Error::other("it holds a log that this node has not loaded: move it away"));
    }
    writer::start(config, &first.journal)?;
    folder.create(&dump::path(config))?;
    write_base(folder, first, first.journal.generation() + 1).inspect_err(|_| {
        first.journal.turn_off();
        let _ = folder.remove(); // without a base it does not count
    })
}

fn next_generation(folder: &Folder, first: &Arc<Keyspace>) -> io::Result<()> {
    let generation = first.journal.generation() + 1;
    match write_base(folder, first, generation) {
        Ok(()) => folder.prune(generation),
        Err(error) => {
            let _ = fs::remove_file(folder.unfinished(generation)); // it may not even be there
            Err(error)
        }
    }
}

fn write_base(folder: &Folder, first: &Arc<Keyspace>, generation: u64) -> io::Result<()> {
    let mut file = File::create(folder.unfinished(generation))?;
    File::create(folder.log(generation))?;
    folder.sync()?;
    let held =
        hold_between_scripts(first, Clock::System.machine(), SCRIPT_PATIENCE).map_err(io::Error::other)?;
    let mut cut = Cut::of_held(first, &held, WITHOUT_SCRIPTS).with_scripts(first).patient();
    let position = first.journal.begin(generation, first.lineage.load(Ordering::Acquire));
    first.journal.peak.lock().begin_snapshot(first.read_memory());
    let import = first.import.status().encode();
    // That one is not held, so it may have writes that are neither in the base nor in the new log.
    if first.databases().count() > held.len() {
        return Err(io::Error::other("a further database has come into use just now"));
    }
    drop(held);
    let mut put = |entry: Entry<'_>| {
        let mut entries = Vec::new();
        entry.put(&mut entries);
        file.write_all(&seal(entries))
    };
    while let Some(chunk) = cut.next() {
        let bytes = &chunk.map_err(|lost| io::Error::other(lost.to_string()))?;
        put(Entry::Snapshot { database: cut.database(), bytes })?;
    }
    import.iter().try_for_each(|status| put(Entry::Import(status)))?;
    put(Entry::End)?;
    file.sync_all()?;
    let bytes = file.metadata()?.len();
    durable::rename(folder.unfinished(generation), folder.base(generation))?;
    first.journal.peak.lock().note_stored();
    first.journal.rebased(Base { generation, position, bytes });
    Ok(())
}
