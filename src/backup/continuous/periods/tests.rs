//! Stores bases and restore points while a clock jumps, and restores the listed times.

use ring::digest::{SHA256, digest};

use super::periods;
use crate::choice::Choice;
use crate::continuous::chain::{chain_name, file_name};
use crate::continuous::file::{FileSummary, RestorePoint, encode};
use crate::encryption::PublicKeys;
use crate::location::Location;
use crate::manifest::{
    BackupKind, BackupName, CHECKSUMS, CLOCK_TOLERANCE_MILLIS, ChainLink, Checksums, MANIFEST,
    NANOS_PER_MILLI,
};
use crate::read::Inventory;

const HOUR: i64 = 3_600_000;

/// One streak of a cluster with one group, whose log grows before each state.
struct Streak {
    location: Location,
    last_file: FileSummary,
    index: u64,
}

impl Streak {
    async fn begin(location: Location) -> Streak {
        let last_file = FileSummary { chain: chain_name(1, 1), streak: 1, ..Default::default() };
        let mut streak = Streak { location, last_file, index: 0 };
        streak.store_file().await;
        streak
    }

    async fn store_file(&mut self) {
        self.last_file.number += 1;
        self.last_file.indexes = vec![self.index];
        let content = encode(self.last_file.clone(), Vec::new(), &PublicKeys::default()).unwrap();
        let chain = self.location.child(&self.last_file.chain);
        chain.create(&file_name(self.last_file.number), content).await.unwrap();
    }

    async fn store_restore_point(&mut self, millis: i64) {
        self.index += 1;
        self.last_file.restore_point = Some(RestorePoint {
            file: self.last_file.number + 1,
            millis,
            command_time: 0,
            indexes: vec![self.index],
            state_hashes: vec![0],
        });
        self.store_file().await;
    }

    async fn store_base(&mut self, millis: i64) {
        self.index += 1;
        let link = ChainLink {
            chain: self.last_file.chain.clone(),
            after_file: self.last_file.number,
            millis,
            indexes: vec![self.index],
            ..ChainLink::default()
        };
        let manifest = serde_json::json!({
            "format": 1, "version": "0.1.4", "cluster": "1", "partitions": 1, "time": 0, "command_set": 1,
            "log_index": self.index, "groups": [], "bytes": 0, "log": link,
        });
        let (manifest, mut checksums) = (manifest.to_string(), Checksums::default());
        checksums.add(MANIFEST, digest(&SHA256, manifest.as_bytes()));
        let name = BackupName { millis: self.index as i64, origin: 1, kind: BackupKind::Scheduled };
        let backup = self.location.child(&name.to_string());
        backup.create(MANIFEST, manifest.into_bytes()).await.unwrap();
        backup.create(CHECKSUMS, checksums.to_text().into_bytes()).await.unwrap();
    }

    async fn restore(&self, millis: i64) -> Option<i64> {
        let choice = Choice::find(&self.location, Some(millis * NANOS_PER_MILLI)).await;
        choice.ok().map(|choice| choice.millis)
    }
}

#[tokio::test]
async fn a_period_lists_exactly_the_times_that_restore_whatever_the_clock_did() {
    for seed in test_seeds::or(0..60) {
        let mut random = fastrand::Rng::with_seed(seed);
        let directory = tempfile::tempdir().unwrap();
        let location = Location::parse(directory.path().to_str().unwrap()).unwrap();
        let mut streak = Streak::begin(location).await;
        let mut states = Vec::new();
        for second in 0..random.i64(2..7) {
            let error = random.choice([0, 0, 0, CLOCK_TOLERANCE_MILLIS / 2, 2 * HOUR, -2 * HOUR]);
            let millis = 12 * HOUR + second * 1000 + error.unwrap();
            // The restore points of a streak are in the order of their times.
            let is_in_order =
                streak.last_file.restore_point.as_ref().is_none_or(|it| it.millis < millis);
            if second > 0 && is_in_order && random.bool() {
                streak.store_restore_point(millis).await;
                states.push(("restore point", millis));
            } else {
                streak.store_base(millis).await;
                states.push(("base", millis));
            }
        }

        let listed = periods(&Inventory::read(&streak.location).await.unwrap()).await.unwrap();
        let [period] = &listed[..] else { panic!("TEST_SEEDS={seed}: {states:?}") };
        let (first, last) = (period.first_millis, period.last_millis);
        let reached = [
            streak.restore(first - 1).await,
            streak.restore(first).await,
            streak.restore(last).await,
        ];
        assert_eq!(reached, [None, Some(first), Some(last)], "TEST_SEEDS={seed}: {states:?}");
    }
}
