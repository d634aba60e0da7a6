//! Freezes all task hubs during a restore.
//!
//! Say that an operator restores last week's state to read an order that the retention has deleted since. The restored node
//! would delete this order again within its first second. A frozen task hub deletes nothing, and hands out no work.

use std::collections::BTreeMap;

use durahub_cluster::backup::restore::{Restore, RestorePoint};
use durahub_engine::command::{COMMAND_SET, SetFrozen, SetHubSettings, SetRetention};
use durahub_engine::state::HubRecord;
use durahub_engine::{self as engine, Command, InstanceSizes, Stamp, read};
use durahub_runtime::partition::state_machine::EngineView;

/// Applies the commands of `durahub hub freeze` to the loaded groups. Blocks the calling thread.
pub(crate) fn freeze_all(restore: &Restore, point: RestorePoint) -> std::io::Result<()> {
    let stamp = Stamp { now: point.time, seed: 0, sequence: 0 };
    let mut hubs = BTreeMap::new();
    for group in 0..=point.partitions {
        restore.change_group(group, |rows| {
            let view = EngineView(rows);
            if group == 0 {
                hubs = read::hubs(&view);
            }
            // The commands for different task hubs change different rows.
            let changes = hubs.iter().flat_map(|(name, hub)| {
                let command =
                    command(group, name, hub).into_bytes(COMMAND_SET, &InstanceSizes::DEFAULT);
                engine::apply(&view, stamp, stamp.now, &command)
                    .expect("this version has encoded it")
                    .changes
            });
            changes.collect()
        })?;
    }
    Ok(())
}

fn command(group: u32, name: &str, hub: &HubRecord) -> Command {
    if group > 0 {
        return Command::SetFrozen(SetFrozen { hub: hub.id, is_frozen: true });
    }
    Command::SetHubSettings(SetHubSettings {
        retention: SetRetention { name: name.to_owned(), ..SetRetention::default() },
        values: BTreeMap::from([(HubRecord::FROZEN.to_owned(), "yes".to_owned())]),
    })
}
