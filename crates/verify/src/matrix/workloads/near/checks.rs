//! What a near cache may answer. These checks know replies, and nothing of nodes or events.

use std::time::Duration;

use slotcast_verify::writes::Writes;

use crate::application::calls::{Reply, Served};
use crate::matrix::scene::number;

/// The caches' `max_staleness`.
pub const BOUND: Duration = Duration::from_secs(1);

/// Judges a read of a key that another client writes; whether its value is the current one. `began` is of the writes' clock.
pub fn is_current(writes: &Writes, found: Option<&str>, began: u64) -> Result<bool, String> {
    let found = found.map_or(Some(0), |value| number(value.as_bytes())?.try_into().ok());
    let found =
        found.filter(|found| writes.may_have_written(*found)).ok_or("nobody has written its value")?;
    match writes.overtaken(found).map(|at| Duration::from_nanos(began.saturating_sub(at))) {
        Some(age) if age > BOUND => {
            Err(format!("value {found} is read {} ms after a newer write", age.as_millis()))
        }
        age => Ok(age.is_none()),
    }
}

/// Judges a read after the same cache's write or removal.
pub fn own_write(written: Option<&str>, found: Option<&str>, may_be_gone: bool) -> Result<(), String> {
    let holds = found == written || found.is_none() && may_be_gone;
    holds.then_some(()).ok_or_else(|| format!("the cache reads {found:?} after it has written {written:?}"))
}

/// Judges reads of a key that was missing. Each one's loader would find its place among them.
pub fn one_load(reads: &[Reply]) -> Result<(), String> {
    let loaders = Vec::from_iter((0..reads.len()).filter(|place| reads[*place].served == Served::Loader));
    let [loader] = loaders[..] else {
        return Err(format!("{} reads cost {} loads", reads.len(), loaders.len()));
    };
    let other = reads.iter().find(|read| read.value != Some(loader.to_string()));
    other.map_or(Ok(()), |read| Err(format!("{loader} is loaded, and {:?} is read", read.value)))
}

#[cfg(test)]
mod tests {
    use slotcast_verify::writes::Fate;

    use super::*;
    use crate::matrix::scene::value;

    #[test]
    fn an_old_value_may_be_read_only_within_the_bound() {
        let mut writes = Writes::default();
        for fate in [Fate::Acknowledged(10), Fate::Never, Fate::Unknown, Fate::Acknowledged(20)] {
            writes.begin();
            writes.end(fate);
        }
        let limit = 20 + BOUND.as_nanos() as u64;
        let read = |number, began| is_current(&writes, Some(&value(number, 24)), began);
        assert_eq!(read(1, limit), Ok(false));
        assert!(read(1, limit + 1).unwrap_err().contains("newer write"));
        assert!(is_current(&writes, None, limit).unwrap_err().contains("newer write"));
        assert_eq!([read(3, 2 * limit), read(4, 2 * limit)], [Ok(true), Ok(true)]);
        assert!(read(2, 0).is_err() && read(5, 0).is_err() && is_current(&writes, Some("torn"), 0).is_err());
    }

    #[test]
    fn an_eviction_excuses_absence_and_no_older_value() {
        assert!(own_write(Some("2"), Some("2"), false).is_ok() && own_write(None, None, false).is_ok());
        assert!(own_write(Some("2"), None, true).is_ok() && own_write(Some("2"), None, false).is_err());
        assert!(own_write(Some("2"), Some("1"), true).is_err() && own_write(None, Some("1"), true).is_err());
    }

    #[test]
    fn all_reads_get_the_value_of_one_loader() {
        let read = |served, value: &str| Reply { served, value: Some(value.into()) };
        let beside_a_load = |other| one_load(&[other, read(Served::Loader, "1")]);
        assert_eq!(beside_a_load(read(Served::Cluster, "1")), Ok(()));
        assert!(beside_a_load(read(Served::Loader, "0")).unwrap_err().contains("2 loads"));
        assert!(beside_a_load(read(Served::Near, "0")).unwrap_err().contains("is read"));
        assert!(one_load(&[read(Served::Near, "0")]).unwrap_err().contains("0 loads"));
    }
}
