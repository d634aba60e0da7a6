//! Logs the activities that are overdue, or that all workers have given back.
//!
//! Metrics and the dashboard show them too, but a default installation has only its log. A name gets one line each time it gets
//! stuck, however many activities it has.

use std::collections::BTreeSet;

use durahub_engine::HubId;
use durahub_engine::read::excerpt;
use durahub_proto::peer::Isolation;

use crate::dispatch::dispatcher::Dispatcher;

const OVERDUE: &str =
    "an activity is overdue, and may hang; see docs/alerts.md#durahubactivityoverdue";
const RETURNED: &str = "all workers have given an activity back too often, so it waits for a new worker or a resend; \
    see docs/alerts.md#durahubactivitygivenback";

/// The task hubs and names that were stuck at the last check, each with its message.
#[derive(Default)]
pub(crate) struct StuckActivities(BTreeSet<(HubId, String, &'static str)>);

impl StuckActivities {
    pub(crate) fn log_new(&mut self, dispatcher: &Dispatcher) {
        let known = std::mem::take(&mut self.0);
        let queues = &dispatcher.queues;
        for hub in queues.hub_ids_where(|it| it.is_busy() || it.has_ready_activities()) {
            let (overdue, harmful) =
                queues.with_hub(hub, |it| (it.overdue_activities(), it.harmful_items()));
            let overdue = overdue.into_iter().map(|it| (it.name, it.instance, OVERDUE));
            let returned = harmful.into_iter().filter(|it| it.isolation() == Isolation::Returned);
            let returned = returned.map(|it| (it.name, it.instance, RETURNED));
            for (name, instance, message) in overdue.chain(returned) {
                let entry = (hub, name, message);
                if !known.contains(&entry) {
                    let hub = dispatcher.metrics.hub_name(hub);
                    tracing::warn!(%hub, %instance, name = excerpt(&entry.1), "{message}");
                }
                self.0.insert(entry);
            }
        }
    }
}
