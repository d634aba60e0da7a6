//! Guesses the names of the events that an orchestration waits for, because the protocol does not tell them.
//!
//! Of 200 payouts, four wait for an approval. When one of them has received `approval`, the other three suggest this name. No index
//! has the names of events, so the node reads the few histories that most likely contain one.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use durahub_base::input::words::exactly;
use tonic::Status;

use super::{Execution, StepKind};
use crate::instances::list::{ListRow, StateDetail};
use crate::model::{HubView, Instance, Time};

/// Each of these lists supplies examples. So many new instances that still wait cannot hide those that have ended.
const STATUSES: [&str; 2] = ["completed", "running,suspended,failed,terminated"];

/// The examples are chosen among this many of the newest instances of a list.
const CANDIDATES: usize = 250;

/// A list supplies this many instances that have been active for the longest time, and as many that were active last.
const EXAMPLES: usize = 4;

/// A list supplies no further example when its histories have this size in bytes.
const HISTORY_BYTES: u64 = 1 << 20;

/// The names stay in the cache for this time per row that the lists have read, so that open pages cost little.
const LIFETIME_PER_ROW: Duration = Duration::from_millis(5);

/// Maximum number of suggested names.
const NAMES_MAX: usize = 10;

impl HubView {
    /// Returns the names of events that an instance, and other instances of its orchestrator, have received.
    pub async fn event_names(&self, instance: &Instance) -> Result<Vec<String>, Status> {
        let key = (self.id, instance.name.clone());
        let read = self.event_names_of_examples(&instance.name);
        let of_others = self.shared().event_names.get(key, read).await?;
        let own = self.execution(&instance.instance_id).await;
        let mut names = own.map(|run| followed_events(&run)).unwrap_or_default();
        names.extend(of_others.iter().cloned());
        Ok(names.into_iter().take(NAMES_MAX).collect())
    }

    /// Also returns the time for which the cache may keep the names.
    async fn event_names_of_examples(
        &self,
        orchestrator: &str,
    ) -> Result<(Vec<String>, Duration), Status> {
        let (mut names, mut lifetime) = (Vec::new(), Duration::ZERO);
        for statuses in STATUSES {
            let query = format!("status:{statuses} name:{}", exactly(orchestrator));
            let list = self.parse_filter(&query, Time::now())?;
            let page = self.scan(&list, None, CANDIDATES, StateDetail::NoPayloads).await?;
            lifetime += LIFETIME_PER_ROW * page.rows as u32;
            let mut bytes = 0;
            for id in examples(page.entries) {
                let Ok(run) = self.execution(&id).await else { continue };
                names.extend(followed_events(&run));
                bytes += run.history_bytes;
                if bytes > HISTORY_BYTES {
                    break;
                }
            }
        }
        Ok((names, lifetime))
    }
}

/// Returns the ids of the instances that have most likely received an event.
///
/// An instance that has waited for a person was active for longer than the others, or has just continued.
fn examples(mut rows: Vec<ListRow>) -> Vec<String> {
    let updated = |row: &ListRow| Time::from(row.state.last_updated_timestamp.unwrap_or_default());
    let created = |row: &ListRow| Time::from(row.state.created_timestamp.unwrap_or_default());
    rows.sort_by_key(|row| Reverse(updated(row)));
    let mut others = rows.split_off(EXAMPLES.min(rows.len()));
    others.sort_by_key(|row| Reverse(updated(row).since(created(row))));
    rows.extend(others.into_iter().take(EXAMPLES));
    rows.into_iter().map(|row| row.state.instance_id).collect()
}

/// Returns the names of the last received events. An event that no step has followed may have a misspelt name, so it is
/// left out.
fn followed_events(run: &Execution) -> BTreeSet<String> {
    let events = run.steps().iter().rev().filter(|step| step.kind == StepKind::EventReceived);
    let followed = events.filter(|step| !step.is_unfollowed_event);
    followed.take(NAMES_MAX).map(|step| step.name.clone()).collect()
}
