//! Replaces the function `getrandom` of the C library on Linux, so that a seed determines all random numbers of a process.
//!
//! Hash maps, tokio's `select!` and openraft's election timeouts get their seeds from this function. They have no stable
//! setting for a seed. Only the simulation links this package.

use std::sync::Mutex;

static RANDOM: Mutex<fastrand::Rng> = Mutex::new(fastrand::Rng::with_seed(0));

/// Sets the seed. A thread that has already used random numbers keeps its old ones, so start a new thread afterwards.
pub fn set_seed(seed: u64) {
    RANDOM.lock().expect("no holder panics").seed(seed);
}

/// # Safety
/// `buffer` must be valid for writes of `length` bytes, as for the function of the C library.
#[cfg(target_os = "linux")]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: u32) -> isize {
    let mut random = RANDOM.lock().expect("no holder panics");
    for offset in 0..length {
        // SAFETY: the offset is inside the buffer.
        unsafe { buffer.add(offset).write(random.u8(..)) };
    }
    length as isize
}
