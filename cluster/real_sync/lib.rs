//! Replaces the function `sync_file_range` of the C library with `fdatasync`, in every program that links this package.
//!
//! sled 0.34 reuses a part of its file when the pages in this part have a newer, durable copy. On Linux, sled takes a
//! write for durable after `sync_file_range`. But that function stores no metadata of the file, and does not flush the
//! cache of the disk. So sled could overwrite the only durable copy of a page. On other systems, sled syncs its file.
//!
//! The linker prefers this definition to the one in the C library, in dynamic and in static programs.

use std::sync::atomic::{AtomicBool, Ordering};

static WAS_CALLED: AtomicBool = AtomicBool::new(false);

/// Whether sled's writes are durable. The answer is valid after sled has written something.
pub fn is_in_effect() -> bool {
    WAS_CALLED.load(Ordering::Relaxed) || cfg!(not(target_os = "linux"))
}

#[cfg(target_os = "linux")]
#[unsafe(no_mangle)]
extern "C" fn sync_file_range(file: i32, _offset: i64, _bytes: i64, _flags: u32) -> i32 {
    unsafe extern "C" {
        // SAFETY: the function takes no pointer, and returns an error for an invalid descriptor.
        safe fn fdatasync(file: i32) -> i32;
    }
    WAS_CALLED.store(true, Ordering::Relaxed);
    fdatasync(file)
}
