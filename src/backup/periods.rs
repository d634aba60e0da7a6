//! Lets the deadlines and idle times of a restored cluster [begin afresh](durahub_engine::state::RestoreMark).

use durahub_cluster::backup::restore::Restore;
use durahub_engine::read;
use durahub_engine::state::{HubId, HubRecord};
use durahub_runtime::partition::state_machine::EngineView;
use durahub_runtime::policy::idle_entities::IdleRules;

/// Marks the task hubs with such rules in the loaded partitions. Blocks the calling thread.
pub(crate) fn mark_hubs(restore: &Restore, partitions: u32) -> std::io::Result<()> {
    let mut marked = Vec::<HubId>::new();
    restore.change_group(0, |rows| {
        let view = EngineView(rows);
        let has_periods = |hub: &HubRecord| {
            IdleRules::of(&hub.settings).count() > 0
                || read::end_rules_of(&view, hub.id).is_some_and(|it| !it.deadlines.is_empty())
        };
        marked = read::hubs(&view).into_values().filter(has_periods).map(|hub| hub.id).collect();
        Default::default()
    })?;
    // Each change reads all rows of its partition.
    if marked.is_empty() {
        return Ok(());
    }
    let marks = read::restore_marks(&marked);
    (1..=partitions).try_for_each(|group| restore.change_group(group, |_| marks.clone()))
}
