//! Filters that decide which work items a worker stream accepts (contract section 3.2).

use durahub_base::collections::{HashMap, HashSet};
use durahub_engine::WorkClass;
use durahub_proto::wire;

use crate::dispatch::queue::WorkKind;

/// The filter of a worker stream. It does not change while the stream is open.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WorkItemFilter {
    /// Accepted names for each kind of work. `None` if the worker stream accepts all items of this kind (R3.7).
    kinds: NamesByKind,
    /// The names that the worker can run. It gets others only if [nobody has stated them](super::stated_names).
    known: NamesByKind,
}

/// Accepted names in lower case (R3.12), each with its accepted versions. A name without versions is accepted in every
/// version (R3.10).
type AcceptedNames = HashMap<String, HashSet<String>>;
type NamesByKind = [Option<AcceptedNames>; WorkKind::COUNT];

fn names_in(filters: Option<wire::WorkItemFilters>) -> NamesByKind {
    let Some(filters) = filters.filter(|filters| *filters != wire::WorkItemFilters::default())
    else {
        return NamesByKind::default();
    };
    let names = |pairs: Vec<(String, Vec<String>)>| {
        let mut names = AcceptedNames::default();
        for (name, versions) in pairs {
            names.entry(name.to_lowercase()).or_default().extend(versions);
        }
        names
    };
    let orchestrations = filters.orchestrations.into_iter().map(|f| (f.name, f.versions)).collect();
    let activities = filters.activities.into_iter().map(|f| (f.name, f.versions)).collect();
    let entities = filters.entities.into_iter().map(|f| (f.name, Vec::new())).collect();
    [orchestrations, activities, entities].map(|it| Some(names(it)))
}

/// `None` if there is no list for this kind.
fn is_listed(names: &NamesByKind, kind: WorkKind, class: &WorkClass) -> Option<bool> {
    let versions = names[kind as usize].as_ref()?.get(&class.name);
    Some(versions.is_some_and(|it| it.is_empty() || it.contains(&class.version)))
}

impl WorkItemFilter {
    /// Creates a filter from the request of a worker. An empty list accepts no items of its kind. But if all lists are
    /// empty, the stream accepts all items, because .NET workers without filters send empty lists (R3.8).
    pub(crate) fn new(filters: Option<wire::WorkItemFilters>) -> WorkItemFilter {
        WorkItemFilter { kinds: names_in(filters), known: NamesByKind::default() }
    }

    pub(crate) fn with_known_names(self, names: Option<wire::WorkItemFilters>) -> WorkItemFilter {
        WorkItemFilter { known: names_in(names), ..self }
    }

    /// Lets each empty list accept all items of its kind, as the Go SDK expects (R3.8).
    pub(crate) fn open_empty_lists(&mut self) {
        for names in &mut self.kinds {
            names.take_if(|names| names.is_empty());
        }
    }

    pub(crate) fn accepts(&self, kind: WorkKind, class: &WorkClass) -> bool {
        is_listed(&self.kinds, kind, class).unwrap_or(true)
    }

    /// Whether the worker has stated which names it knows, and this is none of them.
    pub(super) fn lacks(&self, kind: WorkKind, class: &WorkClass) -> bool {
        is_listed(&self.known, kind, class) == Some(false)
    }

    /// Whether the worker has this name in either list, with any version.
    pub(super) fn states(&self, kind: WorkKind, class: &WorkClass) -> bool {
        let lists = [&self.kinds[kind as usize], &self.known[kind as usize]];
        lists.into_iter().flatten().any(|names| names.contains_key(&class.name))
    }

    /// Whether no list of the worker lacks this orchestrator. The name is in lower case, and its version does not matter.
    pub(crate) fn has_orchestrator(&self, name: &str) -> bool {
        let lists = [&self.kinds, &self.known].map(|it| &it[WorkKind::Turn as usize]);
        lists.into_iter().flatten().all(|names| names.contains_key(name))
    }

    pub(super) fn has_known_names(&self) -> bool {
        self.known.iter().any(Option::is_some)
    }

    pub(super) fn has_names(&self) -> bool {
        *self != WorkItemFilter::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class(name: &str, version: &str) -> WorkClass {
        WorkClass::new(name, version)
    }

    #[test]
    fn no_filter_accepts_everything() {
        for filters in [None, Some(wire::WorkItemFilters::default())] {
            for kind in [WorkKind::Turn, WorkKind::Activity, WorkKind::Entity] {
                assert!(WorkItemFilter::new(filters.clone()).accepts(kind, &class("any", "1")));
            }
        }
    }

    #[test]
    fn names_match_without_case_and_versions_exactly() {
        let filter = WorkItemFilter::new(Some(wire::WorkItemFilters {
            orchestrations: vec![
                wire::OrchestrationFilter { name: "Any".into(), versions: vec![] },
                wire::OrchestrationFilter {
                    name: "Strict".into(),
                    versions: vec!["1".into(), "".into()],
                },
            ],
            ..Default::default()
        }));
        assert!(filter.accepts(WorkKind::Turn, &class("any", "7")));
        assert!(filter.accepts(WorkKind::Turn, &class("strict", "1")));
        assert!(filter.accepts(WorkKind::Turn, &class("strict", "")), "unset counts as empty");
        assert!(!filter.accepts(WorkKind::Turn, &class("strict", "2")));
        assert!(!filter.accepts(WorkKind::Turn, &class("other", "")));
        assert!(!filter.accepts(WorkKind::Activity, &class("any", "")), "an empty list means none");
    }
}
