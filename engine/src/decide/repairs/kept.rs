//! The events that an ended orchestration keeps, so that a repair, a rewind or a reset can deliver them (R4.52).
//!
//! Every end keeps the external events and the results in the inbox. After a failure or a termination, the orchestration
//! also keeps what arrives later and would not come a second time: results, and external events.
//!
//! A repair can use no more than fits into a history. Further external events are only counted, so that a preview can name them.

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;

use crate::command::Feature;
use crate::decide::Plan;
use crate::event::{EventCategory, event_type, is_call_result, is_external};
use crate::sizes::InstanceSizes;
use crate::state::tables::KEPT_EVENTS;
use crate::state::{InstanceKey, InstanceRecord, Phase};
use crate::{Event, read};

impl Plan<'_> {
    /// Keeps an event if a repair can use it. The caller must store `record`.
    pub(crate) fn keep_event(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        event: Bytes,
    ) {
        if EventCategory::of(&event) == EventCategory::Other && !is_call_result(&event) {
            return;
        }
        if self.has_room_to_keep(record, &event) {
            let number = record.kept_mut().add(&event);
            self.push(Event::EventKept { at: at.clone(), number, event });
        } else if matches!(event_type(&event), Some(EventType::EventRaised(_))) {
            record.kept_mut().event_did_not_fit();
        } else {
            record.kept_mut().result_did_not_fit();
        }
    }

    pub(crate) fn has_room_to_keep(&self, record: &InstanceRecord, event: &[u8]) -> bool {
        let events = u64::from(record.kept().count()) + 1;
        let bytes = record.kept().bytes() + event.len() as u64;
        record.kept().dropped() == 0
            && !InstanceSizes::exceeds(self.limits.history_events, events)
            && !InstanceSizes::exceeds(self.limits.history_bytes, bytes)
    }

    /// Keeps an external event for an orchestration that has ended. After a completion, its steps show the event as too late.
    pub(crate) fn keep_late_event(
        &mut self,
        at: &InstanceKey,
        mut record: InstanceRecord,
        event: Bytes,
    ) {
        if record.phase() != Phase::Completed || self.has(Feature::LateArrivals) {
            self.keep_event(at, &mut record, event);
            self.push(Event::InstanceWritten { at: at.clone(), record: Box::new(record) });
        }
    }

    /// Puts a result into the inbox. An ended orchestration keeps or drops it.
    pub(crate) fn receive_result(
        &mut self,
        at: &InstanceKey,
        mut record: InstanceRecord,
        event: Bytes,
    ) {
        if !record.is_terminal() {
            self.add_to_inbox(at, &mut record, event);
        } else if record.kept().keeps_results() {
            self.keep_event(at, &mut record, event);
            self.push(Event::InstanceWritten { at: at.clone(), record: Box::new(record) });
        }
    }

    /// Returns the external events that neither a turn nor the handler of an ended orchestration has seen.
    ///
    /// They go to its next attempt. Any other event may be a payment that the handler has refunded.
    pub(crate) fn unseen_events(&self, at: &InstanceKey, record: &InstanceRecord) -> Vec<Bytes> {
        let kept = read::unprocessed_events(self.view, at, record).into_iter();
        let unseen = kept.skip(record.events_seen_by_handler());
        unseen.filter(|event| is_external(event)).collect()
    }

    /// Deletes the inbox and the kept events of an orchestration that is deleted, replaced or repaired.
    pub(crate) fn clear_events(&mut self, at: &InstanceKey, record: &InstanceRecord) {
        self.clear_inbox(at);
        self.clear_kept_events(at, record);
    }

    pub(crate) fn clear_kept_events(&mut self, at: &InstanceKey, record: &InstanceRecord) {
        if record.kept().count() > 0 {
            let keys = (0..record.kept().count()).map(|number| KEPT_EVENTS.key((at, number)));
            self.push(Event::RowsDeleted { keys: keys.collect() });
        }
    }
}
