//! Finds the addresses in a backtrace that `addr2line` can resolve after the process has ended.
//!
//! Released programs have no line tables: `deploy/split-debug` moves them to a separate file. The system loads the
//! program to a different address at each start, so the addresses that the standard library prints do not match this
//! file. Therefore this module computes addresses relative to the beginning of the program.

use std::backtrace::Backtrace;
use std::fs::{self, File};
use std::io::Read;
use std::ops::Range;

/// Returns the addresses of the program's own calls in `backtrace`, in the format of `addr2line`: innermost call
/// first, separated by spaces.
///
/// Calls in shared libraries are left out. The text is empty if the system has no `/proc`.
#[must_use]
pub fn program_addresses(backtrace: &Backtrace) -> String {
    let Some(program) = program_range() else { return String::new() };
    let origin = if is_position_independent() { program.start } else { 0 };
    // The standard library provides the addresses only as text: `  7:     0x55d0c0a3e4f2 - name`.
    let full = format!("{backtrace:#}");
    let addresses = full.lines().filter_map(|line| {
        let (_, frame) = line.split_once(": ")?;
        let address = frame.trim_start().strip_prefix("0x")?.split(' ').next()?;
        let address = u64::from_str_radix(address, 16).ok()?;
        // A backtrace contains return addresses, which may belong to the next source line. The address minus 1
        // belongs to the call.
        program.contains(&address).then(|| format!("{:#x}", address - origin - 1))
    });
    addresses.collect::<Vec<_>>().join(" ")
}

/// Returns the memory range to which the file of this binary is mapped.
fn program_range() -> Option<Range<u64>> {
    let file = fs::read_link("/proc/self/exe").ok()?;
    let maps = fs::read_to_string("/proc/self/maps").ok()?;
    // Example of a line in `/proc/self/maps`: `55d0c0a00000-55d0c0a3d000 r--p 00000000 fe:00 1234    /usr/bin/durahub`.
    // The lines are sorted by address.
    let file = format!(" {}", file.to_str()?);
    let mut mappings = maps.lines().filter(|line| line.ends_with(&file));
    let first = mappings.next()?;
    let (start, _) = first.split_once('-')?;
    let (_, end) = mappings.next_back().unwrap_or(first).split_once(' ')?.0.split_once('-')?;
    let number = |text| u64::from_str_radix(text, 16).ok();
    Some(number(start)?..number(end)?)
}

/// True if the system can load the program to any address. Static programs for ARM always have the same address.
fn is_position_independent() -> bool {
    const TYPE: usize = 16;
    const SHARED_OBJECT: u8 = 3;
    let mut header = [0; TYPE + 2];
    let read = File::open("/proc/self/exe").and_then(|mut file| file.read_exact(&mut header));
    read.is_ok() && header[TYPE] == SHARED_OBJECT
}
