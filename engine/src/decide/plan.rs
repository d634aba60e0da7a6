//! Collects the events and effects of a command while the engine decides about the command.

use std::collections::BTreeSet;

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;

use super::endings::purge::DeletionBudget;
use super::instances::start::new_execution_id;
use crate::command::Feature;
use crate::event::{NO_ID, history, is_external, orchestrator_started};
use crate::reply::Rejection;
use crate::sizes::InstanceSizes;
use crate::state::history::KEYED_BY_GENERATION;
use crate::state::keys::{Table, Value, WriteKey};
use crate::state::message::MessageBody;
use crate::state::tables::TERM_INDEX;
use crate::state::{
    ActionKey, FORMAT, InstanceKey, InstanceRecord, MessageRecord, NewGeneration, Position,
    TimerRecord,
};
use crate::view::{Changes, Overlay, View};
use crate::{Effect, Event, Stamp, evolve, read};

/// Working state of one command. It holds the rows before the command, the command's time and random seed, and the
/// `Event`s and `Effect`s produced so far.
pub(crate) struct Plan<'a> {
    pub(crate) view: &'a dyn View,
    pub(crate) stamp: Stamp,
    /// The time that decides what is due. The time of the stamp cannot do this, because it stays in the future after a
    /// clock was ahead. Both are equal before [`Feature::LeaderClock`].
    pub(crate) clock: i64,
    pub(crate) limits: InstanceSizes,
    /// The command set that the command states.
    pub(crate) command_set: u32,
    pub(super) events: Vec<Event>,
    effects: Vec<Effect>,
    /// Number of inbox, queue and outbox positions that this command has assigned.
    pub(super) positions: u32,
    /// Number and size of the rows that this command may still delete.
    pub(super) budget: DeletionBudget,
    /// The cancelled orchestrations that may have nothing to wait for after this command.
    pub(super) changed_cancels: BTreeSet<InstanceKey>,
}

impl<'a> Plan<'a> {
    pub(crate) fn new(view: &'a dyn View, stamp: Stamp) -> Plan<'a> {
        Plan {
            view,
            stamp,
            clock: stamp.now,
            limits: InstanceSizes::DEFAULT,
            command_set: 0,
            events: Vec::with_capacity(8),
            effects: Vec::new(),
            positions: 0,
            budget: DeletionBudget::default(),
            changed_cancels: BTreeSet::new(),
        }
    }

    pub(crate) fn finish(&mut self) -> (Vec<Event>, Vec<Effect>) {
        self.finish_cancels();
        self.advance_backlogs();
        if self.events.iter().any(|event| matches!(event, Event::MessageSent { .. })) {
            self.effects.push(Effect::MessageSent);
        }
        (std::mem::take(&mut self.events), std::mem::take(&mut self.effects))
    }

    /// Returns the row changes of the events so far.
    pub(super) fn changes(&self) -> Changes {
        let mut changes = Changes::new();
        self.events.iter().for_each(|event| evolve::evolve(self.view, event, &mut changes));
        changes
    }

    /// Runs a further step of the command, which reads the rows as they are after the events so far.
    pub(super) fn afterwards(&mut self, step: impl FnOnce(&mut Plan<'_>)) {
        let changes = self.changes();
        let view = &Overlay::new(self.view, &changes);
        let mut next = Plan {
            view,
            events: Vec::new(),
            effects: Vec::new(),
            changed_cancels: BTreeSet::new(),
            ..*self
        };
        step(&mut next);
        self.positions = next.positions;
        self.budget = next.budget;
        self.events.extend(next.events);
        self.effects.extend(next.effects);
        self.changed_cancels.extend(next.changed_cancels);
    }

    /// Whether the command has a feature. It lacks one only during an upgrade, or in the log of an older release.
    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.command_set >= feature.command_set()
    }

    /// Returns the number for a generation that this command begins.
    ///
    /// A row chooses the layout of the history, and not [`Plan::has`]. A later command can state a lower command set, but
    /// the generations of an id must ascend.
    pub(super) fn new_generation(&self) -> u64 {
        match TERM_INDEX.contains(self.view, ()) {
            true => self.stamp.sequence | KEYED_BY_GENERATION,
            false => self.stamp.sequence,
        }
    }

    /// Describes a generation that this command begins at the time `now`, with a generated execution id.
    pub(super) fn next_generation(&self, now: i64) -> NewGeneration {
        NewGeneration {
            number: self.new_generation(),
            execution_id: new_execution_id(self.stamp.seed),
            now,
        }
    }

    /// Returns the record of an orchestration, or a rejection if the orchestration does not exist.
    pub(crate) fn existing(&self, at: &InstanceKey) -> Result<InstanceRecord, Rejection> {
        let not_found = || Rejection::NotFound { instance: at.instance.clone() };
        read::head(self.view, at).ok_or_else(not_found)
    }

    /// Rejects the command if its task hub was deleted.
    pub(crate) fn check_hub(&self, hub: u32) -> Result<(), Rejection> {
        if read::hub_closed(self.view, hub) { Err(Rejection::HubDeleted) } else { Ok(()) }
    }

    /// Whether the command changes anything so far.
    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    pub(crate) fn push(&mut self, event: Event) {
        self.events.push(event);
    }

    /// Writes a row that needs no event of its own.
    pub(crate) fn put<K, V: Value>(&mut self, table: &Table<K, V>, key: impl WriteKey, value: &V) {
        self.push(Event::RowWritten { key: table.key(key), row: Some(value.to_row()) });
    }

    pub(crate) fn delete<K, V>(&mut self, table: &Table<K, V>, key: impl WriteKey) {
        self.push(Event::RowWritten { key: table.key(key), row: None });
    }

    pub(crate) fn emit(&mut self, effect: impl Into<Option<Effect>>) {
        self.effects.extend(effect.into());
    }

    /// Returns a new position. It is higher than all existing positions in the inboxes, the entity queues and the
    /// outbox.
    pub(crate) fn next_position(&mut self) -> Position {
        let position = Position { sequence: self.stamp.sequence, sub: self.positions };
        self.positions += 1;
        position
    }

    /// Puts a message to an instance of the same task hub into the outbox.
    pub(crate) fn send(&mut self, hub: u32, instance: impl Into<String>, body: MessageBody) {
        let (instance, body) = (instance.into(), Some(body));
        self.post(MessageRecord { hub, instance, body, ..Default::default() });
    }

    /// Puts a message to a whole partition into the outbox.
    pub(crate) fn send_to_partition(&mut self, hub: u32, partition: u32, body: MessageBody) {
        self.post(MessageRecord { hub, body: Some(body), partition, ..Default::default() });
    }

    pub(super) fn post(&mut self, message: MessageRecord) {
        let (position, message) =
            (self.next_position(), MessageRecord { format: FORMAT, ..message });
        self.push(Event::MessageSent { position, message: Box::new(message) });
    }

    /// Puts a new event at the end of an inbox.
    pub(crate) fn add_event(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        event: EventType,
    ) {
        self.add_to_inbox(at, record, history(NO_ID, self.stamp.now, event));
    }

    /// Puts an encoded event at the end of an inbox, or of its backlog.
    pub(crate) fn add_to_inbox(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        event: Bytes,
    ) {
        match self.must_wait(record, &event) {
            true => self.add_to_backlog(at, record, event),
            false => self.add_before_backlog(at, record, event),
        }
    }

    /// Like [`Plan::add_to_inbox`], for an event that must not wait.
    pub(super) fn add_before_backlog(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        event: Bytes,
    ) {
        let position = self.next_position();
        self.insert_into_inbox(at, record, position, event);
    }

    /// Puts an encoded event at a given position of an inbox. If the event is external, this function also increases a
    /// counter in `record`, and the caller must store `record`.
    pub(crate) fn insert_into_inbox(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        position: Position,
        event: Bytes,
    ) {
        if is_external(&event) {
            record.events_mut().arrived(1);
            self.count_event_bytes(record, event.len() as u64);
        }
        self.push(Event::EventReceived { at: at.clone(), position, event });
        self.emit(Effect::turn_ready(at, record));
        self.changed_cancels.extend(record.is_cancelling().then(|| at.clone()));
    }

    /// Adds to the size of the external events of a generation, which decides when its backlog begins.
    fn count_event_bytes(&self, record: &mut InstanceRecord, bytes: u64) {
        if self.has(Feature::Backlogs) || record.events().backlog().is_some() {
            record.events_mut().count_bytes(bytes);
        }
    }

    /// Writes the record of an orchestration and notifies calls that wait for a change.
    pub(crate) fn write(&mut self, at: &InstanceKey, record: InstanceRecord) {
        self.emit(Effect::InstanceChanged { at: at.clone(), status: record.status() });
        if !record.has_indexed_status() {
            self.emit(record.end_due().map(|due| Effect::TimerSet { due }));
        }
        self.changed_cancels.extend(record.is_cancelling().then(|| at.clone()));
        self.push(Event::InstanceWritten { at: at.clone(), record: Box::new(record) });
    }

    /// Appends events to the history of an orchestration, as one row.
    pub(crate) fn append(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        events: Vec<Bytes>,
    ) {
        let first = record.history().events();
        record.history_mut().row_appended(&events);
        self.push(Event::HistoryAppended {
            at: at.clone(),
            generation: record.generation(),
            first,
            events,
        });
    }

    /// Appends a pending `executionSuspended` event to the history, without a worker (R4.65, R4.66). Does nothing
    /// before the first turn, or while older events still wait in the inbox.
    pub(crate) fn record_suspension(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        first_position: Option<Position>,
    ) {
        let Some(suspension) = record.suspension() else { return };
        let earlier_waits = first_position.is_some_and(|position| position < suspension.position());
        if earlier_waits || record.history().events() == 0 {
            return;
        }
        let Some((_, suspended)) = record.take_unrecorded_suspension() else { return };
        record.advance_clock(self.clock.max(record.clock().saturating_add(1)));
        let started = orchestrator_started(record.clock());
        self.append(at, record, vec![started, suspended]);
    }

    /// Stores a timer.
    pub(crate) fn store_timer(&mut self, item: ActionKey, timer: TimerRecord) {
        self.emit(Effect::TimerSet { due: timer.due });
        self.push(Event::TimerArmed { item, timer });
    }

    /// Deletes all events of an inbox.
    pub(crate) fn clear_inbox(&mut self, at: &InstanceKey) {
        for position in read::inbox_positions(self.view, at, usize::MAX) {
            self.push(Event::EventTaken { at: at.clone(), position });
        }
    }
}
