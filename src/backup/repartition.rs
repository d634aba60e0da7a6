//! Restores snapshots into another number of partitions, or restores only some of their task hubs. The engine decides
//! about the rows, and the package `cluster` reads and stores them.

use std::collections::BTreeSet;

use durahub_cluster::backup::SnapshotBody;
use durahub_cluster::backup::rearrange::{MergedRows, NewGroups};
use durahub_cluster::backup::restore::{Restore, RestorePoint};
use durahub_cluster::placement::partition_of;
use durahub_engine::Stamp;
use durahub_engine::command::COMMAND_SET;
use durahub_engine::repartition::{Layout, RULES_VERSION, Repartition, Row};
use durahub_runtime::partition::state_machine::EngineView;
use ring::digest::{self, SHA256};

use super::manifest::id_of;

/// Returns the layout of a restore. Without `new_partitions`, the number stays. Without `only_hubs`, all task hubs stay.
pub fn layout(old_partitions: u32, new_partitions: Option<u32>, only_hubs: &[String]) -> Layout {
    Layout {
        old_partitions,
        new_partitions: new_partitions.unwrap_or(old_partitions),
        only_hubs: BTreeSet::from_iter(only_hubs.iter().cloned()),
        placement: |hub, instance, partitions| partition_of(hub, instance, partitions).0,
    }
}

/// Returns the point at which the new cluster begins. Its id depends on everything that changes the rows, so nodes with
/// other options or other rules refuse each other.
pub fn new_point(point: RestorePoint, layout: &Layout) -> RestorePoint {
    let (partitions, hubs) = (layout.new_partitions, Vec::from_iter(layout.only_hubs.clone()));
    let text = format!(
        "{} {RULES_VERSION} {COMMAND_SET} {partitions} {}",
        point.backup_id,
        hubs.join(",")
    );
    RestorePoint { backup_id: id_of(digest::digest(&SHA256, text.as_bytes())), partitions, ..point }
}

/// Fills all groups of a restore. Each snapshot comes with the number of its old group. Blocks the calling thread.
pub fn load(
    restore: &Restore,
    layout: Layout,
    snapshots: Vec<(u32, SnapshotBody)>,
) -> anyhow::Result<()> {
    let (mut conversion, mut groups) = (Repartition::new(layout), NewGroups::new(restore));
    let (metadata, partitions): (Vec<_>, Vec<_>) =
        snapshots.into_iter().partition(|(group, _)| *group == 0);
    convert(&metadata, &mut conversion, &mut groups)?;
    conversion.check_hubs()?;
    convert(&partitions, &mut conversion, &mut groups)?;
    for Row { group, key, value } in conversion.finish() {
        groups.add_row(group, key, value)?;
    }
    Ok(groups.finish(|group, rows, stamp| {
        let stamp = Stamp { now: stamp.now, seed: stamp.seed, sequence: stamp.sequence };
        conversion.deliver_next(group, &EngineView(rows), stamp)
    })?)
}

fn convert(
    snapshots: &[(u32, SnapshotBody)],
    conversion: &mut Repartition,
    groups: &mut NewGroups<'_>,
) -> anyhow::Result<()> {
    let mut rows = MergedRows::open(snapshots)?;
    while let Some((group, key, value)) = rows.next_row()? {
        for Row { group, key, value } in conversion.convert(Row { group, key, value })? {
            groups.add_row(group, key, value)?;
        }
    }
    Ok(())
}
