//! The order of the events that a turn passes on to the next generation (R4.56, R4.58).
//!
//! An orchestrator has not read the events 1 and 2, and continues as new. Event 3 follows in the same turn. The next
//! generation must get 1, 2, 3, but each SDK returns them in its own way:
//!
//! | SDK | Sends to its own instance | Carries over |
//! | --- | --- | --- |
//! | Python, JavaScript, Go | | 1, 2, 3 |
//! | Java | | all three, in the order of a hash set |
//! | .NET | 1, 2 | 3 |
//!
//! Code can also send an event to its own instance, for example to handle it again later. That looks like the way of .NET,
//! but this event must follow the unread ones. So the command says whether the SDK resends events.

use std::collections::BTreeMap;
use std::iter;

use bytes::Bytes;
use durahub_proto::Text;
use durahub_proto::wire::EventRaisedEvent;
use durahub_proto::wire::history_event::EventType;

use super::turn::TurnCommit;
use crate::command::Feature;
use crate::decide::Plan;
use crate::event::{event_type, is_external};
use crate::read;

impl TurnCommit {
    /// Returns the carried-over events and the messages to the own instance, in the order of the next inbox.
    pub(crate) fn events_to_pass_on(
        &mut self,
        plan: &Plan<'_>,
        mut carried: Vec<Bytes>,
    ) -> Vec<Bytes> {
        if carried.len() > 1 && plan.has(Feature::EventOrder) {
            let (generation, history_events) =
                (self.record.generation(), self.record.history().events());
            // Most turns have received all their unread events themselves, and then need no read of the history.
            let history =
                iter::once_with(|| read::events(plan.view, &self.at, generation, history_events));
            let received = history.flatten().chain(self.appended.iter().cloned());
            carried = in_order_of_arrival(&carried, received.rev()).unwrap_or(carried);
        }
        let to_self = std::mem::take(&mut self.to_self);
        // The provider also completes the turns of Java apps. Unlike .NET, these carry over events of earlier turns.
        let of_this_turn = self.appended.iter().filter(|event| is_external(event)).count();
        if self.resends_events && carried.len() <= of_this_turn {
            [to_self, carried].concat()
        } else {
            [carried, to_self].concat()
        }
    }
}

/// Sorts `carried` by the events that the generation has received, which come `newest_first`.
///
/// An SDK reads the events of a name in their order, so the unread ones are the newest of each name. Returns `None` if
/// `carried` has other events, as when an SDK has encoded their inputs again.
fn in_order_of_arrival(
    carried: &[Bytes],
    mut newest_first: impl Iterator<Item = Bytes>,
) -> Option<Vec<Bytes>> {
    // The carried events that have no place yet, by name and input.
    let mut unplaced: BTreeMap<String, BTreeMap<Option<Text>, Vec<&Bytes>>> = BTreeMap::new();
    for event in carried {
        let EventRaisedEvent { name, input } = external(event)?;
        unplaced.entry(name).or_default().entry(input).or_default().push(event);
    }
    let mut sorted = Vec::with_capacity(carried.len());
    while sorted.len() < carried.len() {
        let EventRaisedEvent { name, input } = newest_first.find_map(|event| external(&event))?;
        let Some(by_input) = unplaced.get_mut(&name).filter(|it| !it.is_empty()) else { continue };
        let equal_events = by_input.get_mut(&input)?;
        sorted.push(equal_events.pop()?.clone());
        if equal_events.is_empty() {
            by_input.remove(&input);
        }
    }
    sorted.reverse();
    Some(sorted)
}

/// Returns the name and the input by which an external event is recognized. Other events can be many and large, so they are
/// not decoded.
fn external(event: &Bytes) -> Option<EventRaisedEvent> {
    match is_external(event).then(|| event_type(event))?? {
        // Python carries an event over with its name in lower case.
        EventType::EventRaised(raised) => {
            Some(EventRaisedEvent { name: raised.name.to_lowercase(), ..raised })
        }
        _ => None,
    }
}
