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
// SAFETY: the symbol is jemalloc's weak `const char *malloc_conf`, under the crate's prefix; this is a pointer to a C string that
// lives as long as the process.
#[unsafe(export_name = "_rjem_malloc_conf")]
static SETTINGS: Settings = Settings(c"narenas:1,dirty_decay_ms:200,background_thread:true".as_ptr());

#[repr(transparent)]
struct Settings(*const c_char);

// SAFETY: it points to a constant.
unsafe impl Sync for Settings {}
