//! Measures the duration of `fdatasync`. A durable server cannot respond before its disk has synced the data. So this
//! duration helps to compare the results of different machines.
//!
//! The measurement repeats two steps 200 times: it overwrites a block of 4 KiB, and calls `fdatasync`. The file has its
//! full size from the beginning, like a preallocated write-ahead log. The measurement begins only after the load has
//! ended, so that it does not slow the load down.

use std::fs::{File, OpenOptions};
use std::io::{Seek as _, SeekFrom, Write as _};
use std::path::Path;
use std::time::Instant;

use anyhow::Context;
use hdrhistogram::Histogram;
use serde::Serialize;

/// Size of a block in bytes.
const BLOCK: usize = 4096;
/// Number of blocks in the file.
const BLOCKS: usize = 64;
/// Number of measured `fdatasync` calls.
const SAMPLES: usize = 200;

/// Time to write 4 KiB and to call `fdatasync`, in microseconds.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Fdatasync {
    pub(super) directory: String,
    samples: u64,
    pub(super) p50: u64,
    pub(super) p99: u64,
}

/// Measures the duration of `fdatasync` in a directory. The function deletes its temporary file afterwards.
///
/// # Errors
///
/// If the function cannot write to the directory.
pub(super) fn measure_fdatasync(directory: &Path) -> anyhow::Result<Fdatasync> {
    let name = format!(".durahub-bench-{}-{:08x}", std::process::id(), fastrand::u32(..));
    let path = directory.join(name);
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .open(&path)
        .with_context(|| format!("create {} to measure fdatasync", path.display()))?;
    let micros = measure_writes(&mut file);
    std::fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
    let directory = directory.display().to_string();
    let micros = micros.with_context(|| format!("measure fdatasync in {directory}"))?;
    let (p50, p99) = (micros.value_at_quantile(0.5), micros.value_at_quantile(0.99));
    Ok(Fdatasync { directory, samples: micros.len(), p50, p99 })
}

fn measure_writes(file: &mut File) -> anyhow::Result<Histogram<u64>> {
    file.write_all(&vec![0; BLOCK * BLOCKS])?;
    file.sync_all()?;
    let mut micros = Histogram::new(3)?;
    for sample in 0..SAMPLES {
        // Each write has new content, because some disks skip a write that changes nothing.
        let block = [sample as u8 | 1; BLOCK];
        file.seek(SeekFrom::Start((sample % BLOCKS * BLOCK) as u64))?;
        let start = Instant::now();
        file.write_all(&block)?;
        file.sync_data()?;
        micros.record(u64::try_from(start.elapsed().as_micros())?)?;
    }
    Ok(micros)
}
