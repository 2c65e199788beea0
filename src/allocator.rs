//! The binary's allocator, and how it is set up so that the process stays near `maxmemory`.

#![allow(unsafe_code)]

use std::ffi::c_char;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc reads this before its first allocation.
///
/// - One arena: a record that one thread evicts must make room for the record that any other thread writes next. With an arena
///   for each, every one grows to the most it ever held, a tenth more in all. Threads still allocate from caches of their own.
/// - Pages that are free go back to the system soon, by a thread that does so also when the node has nothing else to do.
/// - Slabs of up to 16 pages, each a whole number of regions. jemalloc never gives back its record of a slab, and with its own sizes
///   those records take up to 3 % of the most memory that keys ever had.
/// - A thread's cache has few regions of those slabs. While the thread sleeps, each may hold a slab that is otherwise empty.
// SAFETY: the symbol is jemalloc's weak `const char *malloc_conf`, under the crate's prefix; this is a pointer to a C string that
// lives as long as the process.
#[unsafe(export_name = "_rjem_malloc_conf")]
static SETTINGS: Settings = Settings(
    c"narenas:1,dirty_decay_ms:200,background_thread:true,\
    tcache_ncached_max:128-896:32|1024-14336:20,\
    slab_sizes:1-128:16\
    |160-192:15|224-224:14|256-256:16\
    |320-384:15|448-448:14|512-512:16\
    |640-768:15|896-896:14|1024-1024:16\
    |1280-1536:15|1792-1792:14|2048-2048:16\
    |2560-3072:15|3584-3584:14|4096-4096:16\
    |5120-6144:15|7168-7168:14|8192-8192:16\
    |10240-12288:15|14336-14336:14"
        .as_ptr(),
);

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
        for class in classes {
            let bytes = class.size * class.regions;
            assert!(bytes.is_multiple_of(4096) && (bytes >= 56 << 10 || class.regions >= 512), "{class:?}");
        }
    }
}
