//! Temporary bytes that move from memory into a file as far as the disk has spare space.

use std::fs::File;
use std::io;
use std::sync::Arc;

use crate::platform::FileExt as _;
use crate::store::KeyValueEngine;
use crate::store::space::DiskSpace;

/// The bytes in memory go to the file whenever they have grown by this much.
const WRITE_BYTES: usize = 1 << 20;

/// The bytes of one append.
#[derive(Clone, Copy, Default)]
pub(super) struct Extent {
    pub(super) start: u64,
    pub(super) length: u32,
}

impl Extent {
    pub(super) fn end(self) -> u64 {
        self.start + u64::from(self.length)
    }
}

/// An append-only sequence of bytes. An engine without a disk keeps all of them in memory.
pub(super) struct Scratch {
    engine: Arc<dyn KeyValueEngine>,
    file: Option<File>,
    file_bytes: u64,
    /// The bytes after those in the file.
    tail: Vec<u8>,
    /// Limit of `tail` while the disk has no space for it.
    pub(super) memory_limit: usize,
}

impl Scratch {
    pub(super) fn new(engine: Arc<dyn KeyValueEngine>, memory_limit: usize) -> Self {
        Self { engine, file: None, file_bytes: 0, tail: Vec::new(), memory_limit }
    }

    /// Whether the file matters on a disk that is short of space.
    pub(super) fn has_large_file(&self) -> bool {
        self.file_bytes > self.memory_limit as u64 / 16
    }

    pub(super) fn append(&mut self, bytes: &[u8]) -> io::Result<Extent> {
        let before = self.tail.len();
        let span = Extent { start: self.file_bytes + before as u64, length: bytes.len() as u32 };
        self.tail.extend_from_slice(bytes);
        let step = WRITE_BYTES.min(self.memory_limit).max(1);
        if self.tail.len() / step > before / step {
            Arc::clone(&self.engine).disk_space().map_or(Ok(()), |space| self.write_tail(space))?;
        }
        Ok(span)
    }

    fn write_tail(&mut self, space: &dyn DiskSpace) -> io::Result<()> {
        if space.spare_bytes() < self.tail.len() as u64 {
            return if self.tail.len() > self.memory_limit { Err(no_space()) } else { Ok(()) };
        }
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(space.scratch_file()?),
        };
        file.write_all_at(&self.tail, self.file_bytes)?;
        self.file_bytes += std::mem::take(&mut self.tail).len() as u64;
        Ok(())
    }

    /// Reads the bytes of one append, or a part of them.
    pub(super) fn read(&self, span: Extent) -> io::Result<Vec<u8>> {
        let length = span.length as usize;
        let file = if span.start < self.file_bytes { self.file.as_ref() } else { None };
        let Some(file) = file else {
            let start = (span.start - self.file_bytes) as usize;
            let bytes = self.tail.get(start..start + length).ok_or(io::ErrorKind::UnexpectedEof)?;
            return Ok(bytes.to_vec());
        };
        let mut bytes = vec![0; length];
        file.read_exact_at(&mut bytes, span.start)?;
        Ok(bytes)
    }
}

pub(super) fn no_space() -> io::Error {
    io::Error::other(
        "the node has too little disk space for the old values of the rows that change meanwhile; make its disk larger, or \
         try again when no purge runs",
    )
}
