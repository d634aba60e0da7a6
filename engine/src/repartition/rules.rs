//! Says for each table what becomes of its rows. A test demands a rule for each table in `state/tables.rs`.

use prost::Message as _;

use super::{METADATA, Repartition, Row};
use crate::state::tables::*;
use crate::state::{
    ChildIndex, HubId, HubRecord, InstanceKey, KeyRecord, LimitCounter, ListCursor, PermitRecord,
    StoredInstance, TermIndex,
};

/// Converts one row. Returns `None` if the row is invalid.
type Rule = fn(&mut Repartition, Row) -> Option<()>;

/// The prefix of each table, and its rule.
#[rustfmt::skip]
static RULES: &[(&[u8], Rule)] = &[
    // These rows belong to an orchestration, an entity or a schedule, and move with it.
    (INSTANCES.prefix(), Repartition::move_instance),
    (INBOX.prefix(), |it, row| it.move_with(&INBOX.parse(&row.key)?.0, row)),
    (HISTORY_BY_INSTANCE.prefix(), |it, row| it.move_with(&HISTORY_BY_INSTANCE.parse(&row.key)?.0, row)),
    (HISTORY_BY_GENERATION.prefix(), |it, row| it.move_with(&HISTORY_BY_GENERATION.parse(&row.key)?.1, row)),
    (KEPT_EVENTS.prefix(), |it, row| it.move_with(&KEPT_EVENTS.parse(&row.key)?.0, row)),
    (TASKS.prefix(), |it, row| it.move_with(&TASKS.parse(&row.key)?.at, row)),
    (RETRIES.prefix(), |it, row| it.move_with(&RETRIES.parse(&row.key)?.2.at, row)),
    (TIMERS.prefix(), |it, row| it.move_timer(&TIMERS.parse(&row.key)?.at, row)),
    (DUE_TIMERS.prefix(), |it, row| it.move_timer(&DUE_TIMERS.parse(&row.key)?.1.at, row)),
    (CHILDREN.prefix(), |it, row| it.move_with(&CHILDREN.parse(&row.key)?.at, row)),
    (CHILDREN_BY_PARENT.prefix(), Repartition::move_with_child),
    (TOMBSTONES.prefix(), |it, row| it.move_with(&TOMBSTONES.parse(&row.key)?.0, row)),
    (INSTANCES_BY_CREATION.prefix(), |it, row| it.move_listed(&INSTANCES_BY_CREATION, row)),
    (INSTANCES_BY_END.prefix(), |it, row| it.move_listed(&INSTANCES_BY_END, row)),
    (RUNS_BY_END.prefix(), |it, row| it.move_listed(&RUNS_BY_END, row)),
    (INSTANCES_BY_TERM.prefix(), Repartition::move_term),
    (ENTITIES.prefix(), |it, row| it.move_with(&ENTITIES.parse(&row.key)?, row)),
    (ENTITY_STATES.prefix(), |it, row| it.move_with(&ENTITY_STATES.parse(&row.key)?, row)),
    (ENTITIES_BY_CHANGE.prefix(), |it, row| it.move_by_cursor(ENTITIES_BY_CHANGE.parse(&row.key)?, row)),
    (DUE_ENDS.prefix(), |it, row| it.move_by_cursor(DUE_ENDS.parse(&row.key)?, row)),
    (COMPENSATIONS.prefix(), |it, row| it.move_by_cursor(COMPENSATIONS.parse(&row.key)?, row)),
    (HELD_INSTANCES.prefix(), Repartition::move_held),
    (CONTENDED_ENTITIES.prefix(), |it, row| it.move_with(&CONTENDED_ENTITIES.parse(&row.key)?, row)),
    // This prefix also covers `ENTITY_QUEUES` and `LOCK_REQUESTS`.
    (QUEUED_ENTITIES.prefix(), |it, row| it.move_with(&QUEUED_ENTITIES.parse(&row.key)?, row)),
    (REQUEST_IDS.prefix(), Repartition::move_request_id),
    (REQUEST_KEYS.prefix(), Repartition::move_request_key),
    (EXPIRING_KEYS.prefix(), Repartition::move_expiring_key),
    (EVICTABLE_KEYS.prefix(), Repartition::move_evictable_key),
    (SCHEDULES.prefix(), |it, row| it.move_with(&SCHEDULES.parse(&row.key)?, row)),
    (DUE_SCHEDULES.prefix(), |it, row| it.move_with(&DUE_SCHEDULES.parse(&row.key)?.1, row)),

    // These rows stay in the metadata group.
    (HUBS.prefix(), Repartition::select_hub),
    (LAST_HUB.prefix(), |it, row| it.keep(true, row)),
    (JOBS.prefix(), Repartition::add_job),
    (RUNNING_JOBS.prefix(), |it, row| it.keep_with(RUNNING_JOBS.parse(&row.key)?.0, row)),
    (WORK_LIMITS.prefix(), |it, row| it.keep_with(WORK_LIMITS.parse(&row.key)?, row)),
    (LIMIT_COUNTERS.prefix(), Repartition::keep_counter),
    (PERMITS.prefix(), Repartition::reassign_permit),

    // These rows describe an old partition. They are combined into new rows.
    (OUTBOX.prefix(), Repartition::add_message),
    (DELIVERED.prefix(), Repartition::add_delivered),
    (JOB_PROGRESS.prefix(), Repartition::add_job_progress),
    (CHILD_INDEX.prefix(), Repartition::add_child_index),
    (TERM_INDEX.prefix(), Repartition::add_term_index),
    (FROZEN_HUBS.prefix(), |it, row| it.copy_to_all_groups(FROZEN_HUBS.parse(&row.key)?, &row)),
    (END_RULES.prefix(), |it, row| it.copy_to_all_groups(END_RULES.parse(&row.key)?, &row)),

    // `move_instance` counts the held orchestrations, and the new leaders count the others.
    (HELD_COUNTS.prefix(), leave_out),
    (COUNT_CURSOR.prefix(), leave_out),
    (HUB_COUNTS.prefix(), leave_out),
    (NAME_COUNTS.prefix(), leave_out),
    // `move_request_key` adds up the keys.
    (KEY_USAGE.prefix(), leave_out),
    // The new cluster has no rows of deleted task hubs, and gets no late commands for them.
    (DELETED_HUBS.prefix(), leave_out),
    (CLOSED_HUBS.prefix(), leave_out),
    // The new leaders write these rows when they take over.
    (PERMIT_OWNERS.prefix(), leave_out),
    (COUNTER_CURSOR.prefix(), leave_out),
    // Each restore writes its own marks.
    (RESTORE_MARKS.prefix(), leave_out),
    // No backup contains this table.
    (MOVED_MESSAGES.prefix(), |_, _| None),
];

/// Returns `None` if the key belongs to no table.
pub(super) fn rule_for(key: &[u8]) -> Option<Rule> {
    RULES.iter().find(|(prefix, _)| key.starts_with(prefix)).map(|(_, rule)| *rule)
}

fn leave_out(_: &mut Repartition, _: Row) -> Option<()> {
    Some(())
}

impl Repartition {
    fn move_with(&mut self, at: &InstanceKey, row: Row) -> Option<()> {
        self.converted.extend(self.new_partition_of(at).map(|group| Row { group, ..row }));
        Some(())
    }

    fn move_instance(&mut self, row: Row) -> Option<()> {
        let at = INSTANCES.parse(&row.key)?;
        self.with_instances.insert(row.group);
        if StoredInstance::decode(row.value.clone()).ok()?.is_counted_as_held
            && let Some(partition) = self.new_partition_of(&at)
        {
            *self.held.entry((partition, at.hub)).or_default() += 1;
        }
        self.move_with(&at, row)
    }

    /// A timer without an instance deletes the request ids or keys of its partition. `finish` creates these timers again.
    fn move_timer(&mut self, at: &InstanceKey, row: Row) -> Option<()> {
        if at.instance.is_empty() { Some(()) } else { self.move_with(at, row) }
    }

    fn move_with_child(&mut self, row: Row) -> Option<()> {
        let (hub, _parent, child) = CHILDREN_BY_PARENT.parse(&row.key)?;
        self.move_with(&InstanceKey::new(hub, child), row)
    }

    fn move_held(&mut self, row: Row) -> Option<()> {
        let (hub, _group, instance) = HELD_INSTANCES.parse(&row.key)?;
        self.move_with(&InstanceKey::new(hub, instance), row)
    }

    fn move_listed(&mut self, index: &ListIndex, row: Row) -> Option<()> {
        let (hub, _status, ListCursor { instance, .. }) = index.parse(&row.key)?;
        self.move_with(&InstanceKey::new(hub, instance), row)
    }

    fn move_term(&mut self, row: Row) -> Option<()> {
        let (hub, _term, _kind, ListCursor { instance, .. }) = INSTANCES_BY_TERM.parse(&row.key)?;
        self.move_with(&InstanceKey::new(hub, instance), row)
    }

    fn move_by_cursor(&mut self, (hub, cursor): (HubId, ListCursor), row: Row) -> Option<()> {
        self.move_with(&InstanceKey::new(hub, cursor.instance), row)
    }

    fn move_request_id(&mut self, row: Row) -> Option<()> {
        let (hub, period, entity, _request) = REQUEST_IDS.parse(&row.key)?;
        let at = InstanceKey::new(hub, entity);
        let partition = self.new_partition_of(&at);
        self.request_periods.extend(partition.map(|partition| (partition, hub, period)));
        self.move_with(&at, row)
    }

    fn move_request_key(&mut self, row: Row) -> Option<()> {
        let (at, id) = REQUEST_KEYS.parse(&row.key)?;
        let record = KeyRecord::decode(row.value.clone()).ok()?;
        if let Some(partition) = self.new_partition_of(&at) {
            let (usage, first_expiry) = self.keys.entry((partition, at.hub)).or_default();
            usage.keys += 1;
            usage.bytes += record.size(&at.instance, &id);
            *first_expiry = first_expiry.iter().copied().chain(record.expires).min();
        }
        self.move_with(&at, row)
    }

    fn move_expiring_key(&mut self, row: Row) -> Option<()> {
        let (hub, _expires, instance, _id) = EXPIRING_KEYS.parse(&row.key)?;
        self.move_with(&InstanceKey::new(hub, instance), row)
    }

    fn move_evictable_key(&mut self, row: Row) -> Option<()> {
        let ((hub, _kind), _expires, instance, _id) = EVICTABLE_KEYS.parse(&row.key)?;
        self.move_with(&InstanceKey::new(hub, instance), row)
    }

    fn keep(&mut self, is_kept: bool, row: Row) -> Option<()> {
        self.converted.extend(is_kept.then_some(row));
        Some(())
    }

    fn keep_with(&mut self, hub: HubId, row: Row) -> Option<()> {
        self.keep(self.hubs.contains(&hub), row)
    }

    /// The task hubs have the lowest prefix, so all other rules know them.
    fn select_hub(&mut self, row: Row) -> Option<()> {
        let (name, hub) = (HUBS.parse(&row.key)?, HubRecord::decode(&row.value[..]).ok()?);
        if self.layout.only_hubs.is_empty() || self.layout.only_hubs.contains(&name) {
            self.hubs.insert(hub.id);
        }
        self.hub_names.push(name);
        self.keep_with(hub.id, row)
    }

    /// The waiters of a counter are old partitions. The new ones queue again.
    fn keep_counter(&mut self, row: Row) -> Option<()> {
        let counter = LimitCounter::decode(&row.value[..]).ok()?;
        let value = LimitCounter { waiters: Vec::new(), ..counter }.encode_to_vec().into();
        self.keep_with(LIMIT_COUNTERS.parse(&row.key)?.0, Row { value, ..row })
    }

    fn reassign_permit(&mut self, row: Row) -> Option<()> {
        let permit = PermitRecord::decode(&row.value[..]).ok()?;
        let at = InstanceKey::new(permit.key.hub, &permit.key.instance);
        if let Some(partition) = self.new_partition_of(&at) {
            self.put(METADATA, &PERMITS, (partition, &permit.key), &permit);
        }
        Some(())
    }

    fn add_child_index(&mut self, row: Row) -> Option<()> {
        if ChildIndex::decode(&row.value[..]).ok()?.through.is_none() {
            self.with_child_index.insert(row.group);
        }
        Some(())
    }

    fn add_term_index(&mut self, row: Row) -> Option<()> {
        if TermIndex::decode(&row.value[..]).ok()?.through.is_none() {
            self.with_term_index.insert(row.group);
        }
        Some(())
    }

    /// The metadata group decides, because new rules and a freeze reach it first, and a freeze ends there last.
    fn copy_to_all_groups(&mut self, hub: HubId, row: &Row) -> Option<()> {
        if row.group == METADATA && self.hubs.contains(&hub) {
            for group in METADATA..=self.layout.new_partitions {
                self.converted.push(Row { group, ..row.clone() });
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_table_has_exactly_one_rule() {
        let declarations = include_str!("../state/tables.rs").split("Table::new(&[").skip(1);
        let byte =
            |text: &str| u8::from_str_radix(text.trim().trim_start_matches("0x"), 16).unwrap();
        let prefix = |text: &str| text.split_once(']').unwrap().0.split(',').map(byte).collect();
        let tables: BTreeSet<Vec<u8>> = declarations.map(prefix).collect();
        let mut rules: Vec<_> = RULES.iter().map(|(prefix, _)| prefix.to_vec()).collect();
        rules.sort();
        assert_eq!(rules, Vec::from_iter(tables), "add a rule for the new table to `RULES`");
    }
}
