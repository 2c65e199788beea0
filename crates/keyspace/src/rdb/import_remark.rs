//! The auxiliary field by which a `dump.rdb` says that it was written during an import.

use std::io::Read;

use crate::import::ImportStatus;
use crate::rdb::source::{REMARK, Source, put_string, read_array, read_string};

const NAME: &[u8] = b"slotcast-import";

/// Appends it, right behind the file's head.
pub fn put(status: &ImportStatus, out: &mut Vec<u8>) {
    out.push(REMARK);
    put_string(out, NAME);
    put_string(out, &status.encode().unwrap_or_default());
}

/// Finds it among the fields at the beginning of a file.
pub fn read(mut file: impl Read) -> Option<ImportStatus> {
    let from = &mut Source::new(&mut file, u64::MAX);
    let _version: [u8; 9] = read_array(from).ok()?;
    while read_array::<1>(from).ok()? == [REMARK] {
        let (name, value) = (read_string(from).ok()?, read_string(from).ok()?);
        if name == NAME {
            return ImportStatus::decode(&value).ok();
        }
    }
    None
}
