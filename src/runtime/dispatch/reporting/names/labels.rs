//! The metrics with the label `name`. A series stays until the process ends, so only the first names get one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use durahub_base::telemetry::metrics::{RUN_SECONDS, RUNS, RUNS_FAILED};
use durahub_engine::EndedRuns;
use metrics::{Counter, Histogram, counter, histogram};

use super::{NAMES_OF_KIND_MAX, NAMES_OF_NODE_MAX, OTHER_NAMES};
use crate::dispatch::queue::WorkKind;
use crate::dispatch::reporting::hub_metrics::seconds;

/// Values of the label `kind`, in the order of [`WorkKind`].
const KINDS: [&str; WorkKind::COUNT] = ["orchestration", "activity", "entity"];

/// The names that have series.
#[derive(Default)]
pub(super) struct Labels {
    by_hub: BTreeMap<(Arc<str>, WorkKind), BTreeSet<String>>,
    count: usize,
}

pub(super) struct NameMeter {
    runs: Counter,
    failed: Counter,
    seconds: Histogram,
}

impl Labels {
    pub(super) fn meter(&mut self, hub: Arc<str>, kind: WorkKind, name: &str) -> NameMeter {
        let names = self.by_hub.entry((hub.clone(), kind)).or_default();
        if name != OTHER_NAMES && names.len() < NAMES_OF_KIND_MAX && self.count < NAMES_OF_NODE_MAX
        {
            self.count += usize::from(names.insert(name.to_owned()));
        }
        let name = if names.contains(name) { name } else { OTHER_NAMES };
        let labels = [("hub", hub), ("kind", KINDS[kind as usize].into()), ("name", name.into())];
        NameMeter {
            runs: counter!(RUNS, &labels),
            failed: counter!(RUNS_FAILED, &labels),
            seconds: histogram!(RUN_SECONDS, &labels),
        }
    }
}

impl NameMeter {
    pub(super) fn record(&self, runs: &EndedRuns) {
        self.runs.increment(runs.count as u64);
        self.failed.increment(runs.errors.len() as u64);
        if let Some(nanos) = runs.nanos {
            self.seconds.record(seconds(nanos));
        }
    }
}
