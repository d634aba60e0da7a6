//! The runs of each activity, orchestration and entity name in the last hour, in the partitions that this node leads.
//!
//! An application can put an id into each name. So a table has a limit, and a new name then replaces the one with the fewest
//! runs. The figures of that name move to [`OTHER_NAMES`], so that the totals stay right.
//!
//! - [`figures`]: the samples and errors of one name, and their sums;
//! - [`labels`]: the metrics.

pub mod figures;
mod labels;

use std::collections::BTreeMap;
use std::sync::Arc;

use durahub_engine::read::excerpt;
use durahub_engine::{EndedRuns, HubId, RunKind};
use durahub_proto::peer::{NameFigures, NamesOf};

use self::labels::{Labels, NameMeter};
use crate::dispatch::queue::WorkKind;

/// Stands for all names without figures of their own.
pub const OTHER_NAMES: &str = "(other)";

/// Maximum number of names for each kind in a task hub, and for the whole node.
pub(crate) const NAMES_OF_KIND_MAX: usize = 200;
const NAMES_OF_NODE_MAX: usize = 1000;

#[derive(Default)]
pub(crate) struct NameTables {
    tables: BTreeMap<(HubId, WorkKind), BTreeMap<String, Entry>>,
    labels: Labels,
}

struct Entry {
    figures: NameFigures,
    /// The sum of the runs in the samples.
    runs: u64,
    meter: NameMeter,
}

impl NameTables {
    pub(crate) fn record(&mut self, runs: &EndedRuns, now: i64, hub_label: &Arc<str>) {
        let kind = match runs.kind {
            RunKind::Orchestration => WorkKind::Turn,
            RunKind::Activity => WorkKind::Activity,
            RunKind::Entity => WorkKind::Entity,
        };
        let (table, name) = ((runs.at.hub, kind), excerpt(&runs.name));
        let entry = match self.tables.get_mut(&table).and_then(|it| it.get_mut(name)) {
            Some(entry) => entry,
            None => {
                self.make_room(table);
                let (meter, other) = (
                    self.labels.meter(hub_label.clone(), kind, name),
                    self.labels.meter(hub_label.clone(), kind, OTHER_NAMES),
                );
                let entries = self.tables.entry(table).or_default();
                entries
                    .entry(OTHER_NAMES.to_owned())
                    .or_insert_with(|| Entry::new(kind, OTHER_NAMES, other));
                entries.entry(name.to_owned()).or_insert_with(|| Entry::new(kind, name, meter))
            }
        };
        entry.runs += runs.count as u64;
        entry.meter.record(runs);
        figures::record(&mut entry.figures, runs, now);
    }

    /// Removes a name if a limit is reached. At the limit of the node, the largest table gives one up.
    fn make_room(&mut self, table: (HubId, WorkKind)) {
        let names_of_node: usize = self.tables.values().map(|it| it.len() - 1).sum();
        let full = match self.tables.get_mut(&table) {
            Some(entries) if entries.len() > NAMES_OF_KIND_MAX => Some(entries),
            _ if names_of_node >= NAMES_OF_NODE_MAX => {
                self.tables.values_mut().max_by_key(|it| it.len())
            }
            _ => None,
        };
        let Some(entries) = full else { return };
        let named = entries.iter().filter(|(name, _)| *name != OTHER_NAMES);
        let rarest = named
            .min_by_key(|(_, it)| (it.runs, figures::last_run(&it.figures)))
            .map(|(name, _)| name.clone());
        if let Some(removed) = rarest.and_then(|name| entries.remove(&name))
            && let Some(other) = entries.get_mut(OTHER_NAMES)
        {
            other.runs += removed.runs;
            figures::add(&mut other.figures, removed.figures);
        }
    }

    /// Joins old samples, and removes the names without a run in the last hour.
    pub(crate) fn expire(&mut self, now: i64) {
        self.tables.retain(|_, entries| {
            entries.retain(|name, entry| {
                figures::expire(&mut entry.figures, now);
                entry.runs = entry.figures.samples.iter().map(|it| it.runs).sum();
                entry.runs > 0 || name == OTHER_NAMES
            });
            entries.values().any(|it| it.runs > 0)
        });
    }

    pub(crate) fn forget(&mut self, hub: HubId) {
        self.tables.retain(|(own, _), _| *own != hub);
    }

    fn figures_of(&self, hub: HubId) -> impl Iterator<Item = &NameFigures> {
        let tables = self.tables.range((hub, WorkKind::Turn)..=(hub, WorkKind::Entity));
        tables
            .flat_map(|(_, entries)| entries.values())
            .filter(|it| it.runs > 0)
            .map(|it| &it.figures)
    }

    /// Returns the names of activities and entities, in lower case.
    pub(crate) fn names(&self, hub: HubId) -> Vec<String> {
        let named = self
            .figures_of(hub)
            .filter(|it| it.kind != WorkKind::Turn as u32 && it.name != OTHER_NAMES);
        named.map(|it| it.name.to_lowercase()).collect()
    }

    pub(crate) fn report(&self, hub: HubId, request: &NamesOf) -> Vec<NameFigures> {
        let all = self.figures_of(hub);
        if let Some(name) = &request.name {
            return all.filter(|it| it.name.to_lowercase() == *name).cloned().collect();
        }
        let with_last_error = |it: &NameFigures| NameFigures {
            name: it.name.clone(),
            samples: it.samples.clone(),
            errors: Vec::from_iter(it.errors.first().cloned()),
            ..*it
        };
        all.map(with_last_error).collect()
    }
}

impl Entry {
    fn new(kind: WorkKind, name: &str, meter: NameMeter) -> Entry {
        let figures =
            NameFigures { kind: kind as u32, name: name.to_owned(), ..Default::default() };
        Entry { figures, runs: 0, meter }
    }
}

#[cfg(test)]
mod tests;
