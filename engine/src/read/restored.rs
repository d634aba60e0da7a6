//! Reads and creates the [marks of a restore](RestoreMark).

use super::hub_frozen;
use crate::state::tables::RESTORE_MARKS;
use crate::state::{HubId, RestoreMark};
use crate::view::{Changes, View};

/// Returns the rows with which a restore marks task hubs in a partition.
pub fn restore_marks(hubs: &[HubId]) -> Changes {
    let mut changes = Changes::new();
    hubs.iter().for_each(|hub| RESTORE_MARKS.put(&mut changes, hub, &RestoreMark::default()));
    changes
}

/// Returns the earliest time from which deadlines and idle times count. `None` while a restored task hub has not run yet.
pub fn periods_begin(view: &dyn View, hub: HubId) -> Option<i64> {
    RESTORE_MARKS.get(view, hub).map_or(Some(i64::MIN), |mark| mark.resumed)
}

/// Returns the restored task hubs that are not frozen, and whose periods have not begun yet.
pub(crate) fn resuming_hubs(view: &dyn View) -> Vec<HubId> {
    let marks = RESTORE_MARKS.with(()).rows(view).into_iter();
    let waiting = marks.filter(|(hub, mark)| mark.resumed.is_none() && !hub_frozen(view, *hub));
    waiting.map(|(hub, _)| hub).collect()
}
