//! The file of a received snapshot. It contains the plain [`snapshot`](super::snapshot), or this compressed form:
//!
//! ```text
//! "DHSNLZ4" 1, then blocks: length:u32, and LZ4 with the plain length in front
//! ```

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Cursor, Read};
use std::path::Path;

pub(crate) const MAGIC: &[u8; 8] = b"DHSNLZ4\x01";
/// Maximum number of plain bytes in a block.
pub(crate) const BLOCK_BYTES: usize = 256 << 10;

pub(crate) fn compress_block(plain: &[u8]) -> Vec<u8> {
    let packed = lz4_flex::block::compress_prepend_size(plain);
    [&(packed.len() as u32).to_le_bytes()[..], &packed].concat()
}

/// Returns the plain snapshot.
pub(super) fn open(path: &Path) -> io::Result<Box<dyn Read + Send>> {
    let mut file = BufReader::with_capacity(BLOCK_BYTES, File::open(path)?);
    if !file.fill_buf()?.starts_with(MAGIC) {
        return Ok(Box::new(file));
    }
    file.consume(MAGIC.len());
    Ok(Box::new(Blocks { file, plain: Cursor::default() }))
}

struct Blocks {
    file: BufReader<File>,
    plain: Cursor<Vec<u8>>,
}

impl Blocks {
    fn next_block(&mut self) -> io::Result<Vec<u8>> {
        let (mut length, mut packed) = ([0; 4], Vec::new());
        self.file.read_exact(&mut length)?;
        (&mut self.file).take(u32::from_le_bytes(length).into()).read_to_end(&mut packed)?;
        let sized = lz4_flex::block::uncompressed_size(&packed).ok();
        sized
            .filter(|(length, _)| (1..=BLOCK_BYTES).contains(length))
            .and_then(|(length, block)| lz4_flex::block::decompress(block, length).ok())
            .ok_or_else(|| {
                io::Error::new(io::ErrorKind::InvalidData, "the snapshot file is corrupt")
            })
    }
}

impl Read for Blocks {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.plain.fill_buf()?.is_empty() && !self.file.fill_buf()?.is_empty() {
            self.plain = Cursor::new(self.next_block()?);
        }
        self.plain.read(into)
    }
}
