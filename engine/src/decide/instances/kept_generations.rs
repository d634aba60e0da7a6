//! Keeps the newest histories of an orchestration that continues as new.
//!
//! A subscription charges a card and continues as new, each month. With three kept generations, support can read the last three
//! charges. The fourth month deletes the first one in its own command, so even a fast loop needs no further space and no sweeper.

use crate::decide::Plan;
use crate::state::keys::KeyRange;
use crate::state::{HistoryRows, InstanceKey, InstanceRecord};
use crate::{Event, read};

impl Plan<'_> {
    /// Deletes all kept histories but the `count` newest ones.
    pub(super) fn trim_kept_generations(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        count: u32,
    ) {
        let mut needs_sweeper = false;
        for old in record.trim_kept_generations(count as usize) {
            // Only the history goes. An activity that nobody has awaited can still have its row in that generation.
            match self.budget.spend_rows(old.history_events.into(), old.history_bytes) {
                true => self.delete_ranges(&[HistoryRows::of(at, old.generation).range()]),
                false => needs_sweeper = true,
            }
        }
        if needs_sweeper {
            self.discard_all(at, record);
        }
    }

    /// Deletes the generation that continues as new. If it is kept, its history stays.
    pub(crate) fn discard_continued(&mut self, at: &InstanceKey, record: &InstanceRecord) {
        let generation = record.generation();
        match record
            .earlier()
            .kept_generations()
            .last()
            .is_some_and(|it| it.generation == generation)
        {
            true => self.delete_ranges(&read::action_ranges(at, generation, generation)),
            false => self.discard(at, record),
        }
    }

    pub(crate) fn delete_ranges(&mut self, ranges: &[KeyRange]) {
        let keys = read::deletable_rows(self.view, ranges, usize::MAX, usize::MAX).keys;
        if !keys.is_empty() {
            self.push(Event::RowsDeleted { keys });
        }
    }
}
