//! A turn lacks the inputs of the activities and children that its history has started (R3.24).
//!
//! For example, an AI agent passes its whole conversation to each call of its model, so these inputs grow with the square of
//! the steps. No SDK reads them during a replay.

use bytes::Bytes;
use prost::encoding::{self, DecodeContext};

/// The fields `HistoryEvent.taskScheduled` and `HistoryEvent.subOrchestrationInstanceCreated`.
const ACTIVITY: u32 = 6;
const CHILD: u32 = 9;
/// The field `input` in each of them.
const ACTIVITY_INPUT: u32 = 3;
const CHILD_INPUT: u32 = 4;

/// Removes the inputs from encoded history events, and returns by how many bytes they have shrunk.
pub fn omit_inputs(events: &mut [Bytes]) -> usize {
    let mut omitted = 0;
    for event in events {
        if let Some(shorter) = without_input(event) {
            omitted += event.len() - shorter.len();
            *event = shorter;
        }
    }
    omitted
}

/// Returns `None` if the event has no such input. This runs for each turn, so it decodes no texts.
fn without_input(event: &[u8]) -> Option<Bytes> {
    let step = find_field(event, &[ACTIVITY, CHILD])?;
    let input = if step.number == ACTIVITY { ACTIVITY_INPUT } else { CHILD_INPUT };
    let input = find_field(step.content, &[input])?;
    let mut shorter = Vec::with_capacity(event.len() - input.content.len());
    shorter.extend_from_slice(step.before);
    encoding::encode_key(step.number, encoding::WireType::LengthDelimited, &mut shorter);
    encoding::encode_varint((input.before.len() + input.after.len()) as u64, &mut shorter);
    for part in [input.before, input.after, step.after] {
        shorter.extend_from_slice(part);
    }
    Some(shorter.into())
}

/// A field that contains a message, and the other fields around it.
struct Field<'a> {
    number: u32,
    before: &'a [u8],
    content: &'a [u8],
    after: &'a [u8],
}

fn find_field<'a>(message: &'a [u8], numbers: &[u32]) -> Option<Field<'a>> {
    let mut rest = message;
    while !rest.is_empty() {
        let before = &message[..message.len() - rest.len()];
        let (number, wire_type) = encoding::decode_key(&mut rest).ok()?;
        if numbers.contains(&number) {
            let length = prost::decode_length_delimiter(&mut rest).ok()?;
            let (content, after) = rest.split_at_checked(length)?;
            return Some(Field { number, before, content, after });
        }
        encoding::skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?;
    }
    None
}

#[cfg(test)]
mod tests {
    use durahub_proto::Text;
    use durahub_proto::wire::history_event::EventType;
    use durahub_proto::wire::{self, HistoryEvent};
    use prost::Message as _;

    use super::*;
    use durahub_engine::EventExtension;

    fn encode(event: EventType) -> Bytes {
        let timestamp = Some(prost_types::Timestamp { seconds: 7, nanos: 8 });
        let event = HistoryEvent { event_id: -1, timestamp, event_type: Some(event) };
        let extension = EventExtension { turn: 3, ..Default::default() };
        [event.encode_to_vec(), extension.encode_to_vec()].concat().into()
    }

    fn steps(input: Option<Text>) -> [Bytes; 2] {
        let (name, version) = (String::from("step"), Some(Text::from("2")));
        let tags = std::collections::BTreeMap::from([("tenant".to_owned(), "x".repeat(200))]);
        let activity = wire::TaskScheduledEvent {
            name: name.clone(),
            version: version.clone(),
            input: input.clone(),
            parent_trace_context: Some(Default::default()),
            tags: tags.clone(),
        };
        let child = wire::SubOrchestrationInstanceCreatedEvent {
            instance_id: "child".into(),
            name,
            version,
            input,
            parent_trace_context: Some(Default::default()),
            tags,
        };
        [EventType::TaskScheduled(activity), EventType::SubOrchestrationInstanceCreated(child)]
            .map(encode)
    }

    #[test]
    fn activities_and_children_lose_only_their_inputs() {
        let size = |events: &[Bytes]| events.iter().map(Bytes::len).sum::<usize>();
        for length in [0, 1, 200, 100_000] {
            let mut events = steps(Some("x".repeat(length).into()));
            let stored = size(&events);
            let omitted = omit_inputs(&mut events);
            assert_eq!((&events, omitted), (&steps(None), stored - size(&events)));
        }
        assert_eq!(omit_inputs(&mut steps(None)), 0);
    }

    #[test]
    fn other_events_keep_their_inputs() {
        let input = Some(Text::from("read by a replay"));
        let mut events = [
            EventType::ExecutionStarted(wire::ExecutionStartedEvent {
                input: input.clone(),
                ..Default::default()
            }),
            EventType::EventSent(wire::EventSentEvent {
                input: input.clone(),
                ..Default::default()
            }),
            EventType::EventRaised(wire::EventRaisedEvent {
                input: input.clone(),
                ..Default::default()
            }),
            EventType::EntityOperationCalled(wire::EntityOperationCalledEvent {
                input,
                ..Default::default()
            }),
        ]
        .map(encode);
        let stored = events.clone();
        omit_inputs(&mut events);
        assert_eq!(events, stored);
    }
}
