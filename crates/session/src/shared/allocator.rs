//! What jemalloc tells of its memory, and what a running node asks of it. `src/allocator.rs` installs it.
//!
//! jemalloc cuts runs of pages, its *slabs*, into regions of one size class. A slab goes back to the system only when all of its
//! regions are free. Allocations of 16 KB and more have pages of their own.

#![allow(unsafe_code)]

use std::ffi::CStr;
use std::ptr::null_mut;

use tikv_jemalloc_ctl::{epoch, raw, stats};
use tikv_jemalloc_sys::{mallctl, mallctlbymib};

/// The arena number that stands for all arenas.
const ALL_ARENAS: usize = 4096;

/// What the allocator says, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Allocator {
    /// In use.
    pub allocated: u64,
    /// In pages that are in use.
    pub active: u64,
    /// All that it has: also free pages and its own tables.
    pub resident: u64,
}

impl Allocator {
    /// As it is now; zero if it doesn't say.
    pub fn read() -> Self {
        let read = || -> tikv_jemalloc_ctl::Result<[usize; 3]> {
            epoch::advance()?;
            Ok([stats::allocated::read()?, stats::active::read()?, stats::resident::read()?])
        };
        let [allocated, active, resident] = read().unwrap_or_default().map(|bytes| bytes as u64);
        Self { allocated, active, resident }
    }

    /// The free regions of all slabs.
    pub fn gaps(self) -> u64 {
        self.active.saturating_sub(self.allocated)
    }
}

/// The slabs of one size class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SizeClass {
    /// Bytes of a region.
    pub size: usize,
    /// Regions of a slab.
    pub regions: usize,
    /// Free regions of all slabs.
    pub free: usize,
    /// Slabs that have any, without the one that is being filled.
    pub open_slabs: usize,
}

/// All classes that have slabs, the smallest first, as of the last [`Allocator::read`].
pub fn size_classes() -> Vec<SizeClass> {
    let class = |bin: usize| {
        let figure = |name: &str| read::<usize>(&format!("stats.arenas.{ALL_ARENAS}.bins.{bin}.{name}"));
        let regions = read::<u32>(&format!("arenas.bin.{bin}.nregs"))? as usize;
        Some(SizeClass {
            size: read(&format!("arenas.bin.{bin}.size"))?,
            regions,
            free: (figure("curslabs")? * regions).saturating_sub(figure("curregs")?),
            open_slabs: figure("nonfull_slabs")?,
        })
    };
    (0..read::<u32>("arenas.nbins").unwrap_or(0) as usize).filter_map(class).collect()
}

/// Reads a setting or a statistic that is a number of this width.
fn read<T: Copy + From<u8>>(name: &str) -> Option<T> {
    // SAFETY: callers ask for integers only, of the width that jemalloc's manual gives. It refuses any other width.
    unsafe { raw::read(format!("{name}\0").as_bytes()) }.ok()
}

/// Runs a control that takes and returns nothing.
fn order(name: &CStr) {
    // SAFETY: the name is a C string, and jemalloc reads and writes nothing through null pointers.
    unsafe { mallctl(name.as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
}

/// Returns all free pages to the system now, instead of within a moment.
pub fn purge() {
    flush_thread_cache();
    order(c"arena.4096.purge");
}

/// Returns the regions that this thread has freed and keeps for reuse. Each of them may be all that holds a slab.
pub fn flush_thread_cache() {
    order(c"thread.tcache.flush");
}

/// The slab of one allocation, in jemalloc's layout.
#[derive(Clone, Copy, Debug, Default)]
#[repr(C)]
pub struct Slab {
    /// Its free regions.
    pub free: usize,
    /// All its regions; 0 or 1 for an allocation that has pages of its own.
    pub regions: usize,
    /// Its bytes.
    pub bytes: usize,
}

/// Finds the slabs of allocations.
pub struct Slabs {
    /// The query's name, as the numbers that spare jemalloc parsing it.
    query: [usize; 3],
}

impl Slabs {
    /// Also switches this thread's cache off, so that what it frees goes straight to its slab, and what it allocates comes from the
    /// oldest slab that has room. `None`: the program allocates by other means, or this jemalloc cannot tell.
    pub fn for_this_thread() -> Option<Self> {
        let before = read::<u64>("thread.allocated")?;
        drop(std::hint::black_box(Box::new(0u8)));
        if read::<u64>("thread.allocated")? == before {
            return None;
        }
        let mut query = [0; 3];
        raw::name_to_mib(b"experimental.utilization.batch_query\0", &mut query).ok()?;
        // SAFETY: this setting is a `bool`.
        unsafe { raw::write(b"thread.tcache.enabled\0", false) }.ok()?;
        Some(Self { query })
    }

    /// The slab that an address lies in. Other threads may change it at any time.
    ///
    /// # Safety
    /// The address is within a live allocation of the global allocator, and within its first gigabyte: jemalloc follows its map of
    /// pages without checking that it covers the address.
    pub unsafe fn of(&self, mut address: *const u8) -> Slab {
        let mut slab = Slab::default();
        let mut length = size_of::<Slab>();
        // SAFETY: the query reads one pointer and writes three words, as the lengths say. If it fails, it writes nothing.
        unsafe {
            mallctlbymib(
                self.query.as_ptr(),
                self.query.len(),
                (&raw mut slab).cast(),
                &raw mut length,
                (&raw mut address).cast(),
                size_of::<*const u8>(),
            );
        }
        slab
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_classes_are_known() {
        Allocator::read();
        let classes = size_classes();
        assert!(classes.is_sorted_by_key(|class| class.size));
        assert!(classes.iter().any(|class| class.size == 640 && class.regions > 1), "{classes:?}");
    }

    #[test]
    fn no_slabs_are_offered_under_another_allocator() {
        assert!(Slabs::for_this_thread().is_none());
    }
}
