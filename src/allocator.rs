//! The binary's allocator, and how it is set up so that the process stays near `maxmemory`.

#![allow(unsafe_code)]

use std::ffi::{CStr, c_char};

use slotcast_base::platform;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc's options.
///
/// - One arena: a record that one thread evicts must make room for the record that any other thread writes next. With an arena
///   for each, every one grows to the most it ever held, a tenth more in all. Threads still allocate from caches of their own.
/// - Pages that are free go back to the system soon, by a thread that does so also when the node has nothing else to do.
/// - Slabs of up to 16 pages, each a whole number of regions. jemalloc never gives back its record of a slab, and with its own sizes
///   those records take up to 3 % of the most memory that keys ever had.
/// - A thread's cache has few regions of those slabs. While the thread sleeps, each may hold a slab that is otherwise empty.
const OPTIONS: &CStr = c"background_thread:true,narenas:1,dirty_decay_ms:200,\
    tcache_ncached_max:128-896:32|1024-14336:20,\
    slab_sizes:1-128:16\
    |160-192:15|224-224:14|256-256:16\
    |320-384:15|448-448:14|512-512:16\
    |640-768:15|896-896:14|1024-1024:16\
    |1280-1536:15|1792-1792:14|2048-2048:16\
    |2560-3072:15|3584-3584:14|4096-4096:16\
    |5120-6144:15|7168-7168:14|8192-8192:16\
    |10240-12288:15|14336-14336:14";

/// Leaves the first option out where jemalloc has no such thread, and would complain at every start.
const SKIPPED_BYTES: usize = if platform::HAS_ALLOCATOR_THREAD { 0 } else { "background_thread:true,".len() };

/// jemalloc reads this before its first allocation.
// SAFETY: the symbol is jemalloc's weak `const char *malloc_conf`, under the crate's prefix; this is a pointer into a C string that
// lives as long as the process.
#[unsafe(export_name = "_rjem_malloc_conf")]
static SETTINGS: Settings = Settings(OPTIONS.to_bytes_with_nul().split_at(SKIPPED_BYTES).1.as_ptr().cast());

#[repr(transparent)]
struct Settings(*const c_char);

// SAFETY: it points to a constant.
unsafe impl Sync for Settings {}

#[cfg(test)]
mod tests {
    use slotcast_session::shared::allocator::{Allocator, size_classes};

    #[test]
    fn slabs_are_large_and_have_no_remainder() {
        Allocator::read();
        let classes = size_classes();
        assert!(classes.len() >= 36, "{classes:?}");
        // With pages above 4 KiB, larger classes have slabs too, which keep jemalloc's sizes.
        for class in classes.iter().filter(|class| class.size < 16 << 10) {
            let bytes = class.size * class.regions;
            assert!(bytes.is_multiple_of(4096) && (bytes >= 56 << 10 || class.regions >= 512), "{class:?}");
        }
    }
}
