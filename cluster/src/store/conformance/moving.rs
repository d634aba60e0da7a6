//! An engine that moves all rows to cold files after each write, and merges these files.

use std::io;
use std::path::Path;

use bytes::Bytes;

use crate::store::cold::{ColdOptions, ColdTier};
use crate::store::disk::DatabaseOptions;
use crate::store::sled::SledEngine;
use crate::store::space::{DiskSpace, Urgency};
use crate::store::{KeySpace, KeyValueEngine, RowVisitor, WriteBatch};

pub(super) struct MovingEngine(SledEngine);

impl MovingEngine {
    pub(super) fn open(directory: &Path) -> Self {
        let cold = ColdOptions {
            tables: Vec::from_iter(0..=u8::MAX).leak(),
            move_bytes: 64 << 10,
            ..Default::default()
        };
        let options = DatabaseOptions { cold, ..DatabaseOptions::for_test(3) };
        let engine = SledEngine::open(directory, options).unwrap();
        let tier = engine.cold_tier().unwrap();
        tier.allow_moves();
        tier.groups().iter().for_each(|group| group.end_check().unwrap());
        Self(engine)
    }
}

impl KeyValueEngine for MovingEngine {
    fn get(&self, space: KeySpace, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.0.get(space, key)
    }

    fn scan(
        &self,
        space: KeySpace,
        from: &[u8],
        to: &[u8],
        visit: RowVisitor<'_>,
    ) -> io::Result<()> {
        self.0.scan(space, from, to, visit)
    }

    fn scan_part(
        &self,
        space: KeySpace,
        from: &[u8],
        to: &[u8],
        budget: u64,
        visit: RowVisitor<'_>,
    ) -> io::Result<Option<Vec<u8>>> {
        self.0.scan_part(space, from, to, budget, visit)
    }

    fn scan_hot(&self, space: KeySpace, visit: RowVisitor<'_>) -> io::Result<()> {
        self.0.scan_hot(space, visit)
    }

    fn write(&self, space: KeySpace, batch: WriteBatch) -> io::Result<()> {
        self.0.write(space, batch)?;
        let Some(cold) = self.cold(space) else { return Ok(()) };
        self.0.move_rows(cold.number())?;
        while cold.merge_step(Urgency::Busy, &|_| Ok(())) {}
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn disk_space(&self) -> Option<&dyn DiskSpace> {
        self.0.disk_space()
    }

    fn cold_tier(&self) -> Option<&ColdTier> {
        self.0.cold_tier()
    }

    fn is_volatile(&self) -> bool {
        false
    }

    fn close(&self) {
        self.0.close();
    }
}
