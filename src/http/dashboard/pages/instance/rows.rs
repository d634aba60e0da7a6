//! Chooses the rows of a timeline. The number of rows and reads has a limit, however large the tree of instances is.
//!
//! The URL contains the state. Each row that can open has a key: the numbers of the steps that lead to it, such as
//! `3.0`. The parameter `open=KEY:N` opens a row at its entry N, and `open=KEY:` closes the row.

use std::cmp::Reverse;
use std::collections::HashMap;

use futures::FutureExt as _;
use futures::future::BoxFuture;

use super::{state_class, state_name};
use crate::api::model::{Execution, HubView, InstanceStatus, Step, StepKind, StepState, Time};
use crate::http::dashboard::links::Link;
use crate::http::dashboard::page::Page;
use crate::http::dashboard::parts::text::{duration, number};

/// More steps with the same name in one turn share a row.
const UNGROUPED_MAX: usize = 20;

/// Number of entries that the instance of the page shows at once, and that a child or a group shows at once.
const TOP_ENTRIES: usize = 100;
const NESTED_ENTRIES: usize = 20;

/// No further row opens when the timeline has this many rows, or has read this many children.
const ROWS_MAX: usize = 150;
const READS_MAX: usize = 30;
const DEPTH_MAX: usize = 8;

/// A child counts as one further read for each of this many bytes in its history.
const READ_BYTES: u64 = 128 << 10;

/// The children of an instance are open at first if it has at most this many, and the timeline is still short.
const OPEN_CHILDREN_MAX: usize = 3;
const SHORT_ROWS: usize = 40;

/// A row of the timeline.
pub(super) struct Row {
    pub(super) depth: usize,
    pub(super) content: RowContent,
}

pub(super) enum RowContent {
    Step(Box<StepRow>),
    /// A link to entries that the timeline does not show.
    More(String, Link),
}

/// A step, or a group of steps.
pub(super) struct StepRow {
    /// For a group, a step from the first beginning to the last end.
    pub(super) step: Step,
    pub(super) class: &'static str,
    /// Id of the instance that has the step.
    pub(super) owner: String,
    /// Selects the step, or opens the group.
    pub(super) link: Link,
    pub(super) is_selected: bool,
    /// Whether the row is open, and the link that changes this. `None` if the row cannot open.
    pub(super) toggle: Option<(bool, Link)>,
    /// Statistics of a group.
    pub(super) summary: Option<String>,
}

pub(super) async fn collect(page: &Page, hub: &HubView, run: &Execution) -> Vec<Row> {
    let mut tree = Tree { page, hub, rows: Vec::new(), reads: 0, now: Time::now() };
    tree.add_execution(run.clone(), String::new(), 0).await;
    tree.rows
}

struct Tree<'a> {
    page: &'a Page,
    hub: &'a HubView,
    rows: Vec<Row>,
    reads: usize,
    now: Time,
}

/// The instance whose steps the tree is adding.
struct Owner<'a> {
    run: &'a Execution,
    key: &'a str,
    /// Number of the step that explains the failure of the instance.
    failed_step: Option<usize>,
    has_few_children: bool,
}

impl Tree<'_> {
    fn add_execution(&mut self, run: Execution, key: String, depth: usize) -> BoxFuture<'_, ()> {
        async move {
            let steps = run.steps();
            // Earlier turns can contain failures that a retry has repaired.
            let failed = || steps.iter().filter(|step| step.state == StepState::Failed);
            let failed_step = failed()
                .min_by_key(|step| (Reverse(step.turn), step.ended_at))
                .map(|step| step.number);
            let has_few_children = steps.iter().filter(|step| step.kind == StepKind::Child).count()
                <= OPEN_CHILDREN_MAX;
            let owner = Owner { run: &run, key: &key, failed_step, has_few_children };
            let entries = group(steps);
            let size = if depth == 0 { TOP_ENTRIES } else { NESTED_ENTRIES };
            // At first, the timeline shows the entries around the failure, or the newest entries of an active instance.
            let focus = match run.status {
                InstanceStatus::Completed => Some(0),
                InstanceStatus::Failed => entries
                    .iter()
                    .position(|it| it.iter().any(|step| Some(step.number) == failed_step)),
                _ => None,
            };
            let first = focus
                .unwrap_or(entries.len())
                .saturating_sub(3)
                .min(entries.len().saturating_sub(size));
            let first = self.requested(&key).flatten().unwrap_or(first).min(entries.len());
            self.add_more(&key, depth, first, "earlier", first.saturating_sub(size));
            for entry in entries.iter().skip(first).take(size) {
                match entry.as_slice() {
                    [step] => self.add_step(&owner, step, depth).await,
                    _ => self.add_group(&owner, entry.clone(), depth).await,
                }
            }
            self.add_more(
                &key,
                depth,
                entries.len().saturating_sub(first + size),
                "later",
                first + size,
            );
        }
        .boxed()
    }

    async fn add_step(&mut self, owner: &Owner<'_>, step: &Step, depth: usize) {
        let (key, query) = (format!("{}.{}", owner.key, step.number), &self.page.query);
        let of = if owner.key.is_empty() { "" } else { owner.run.instance_id() };
        let mut row = StepRow {
            step: step.clone(),
            class: state_class(step),
            owner: owner.run.instance_id().to_owned(),
            link: self.page.here().with("step", step.number).with("of", of),
            is_selected: query.get("of") == of && query.get("step") == step.number.to_string(),
            toggle: None,
            summary: None,
        };
        let Some(id) = step.instance_id.as_deref().filter(|_| step.kind == StepKind::Child) else {
            return self.push(depth, row);
        };
        let opens_at_first = owner.failed_step == Some(step.number)
            || (owner.has_few_children && self.rows.len() < SHORT_ROWS);
        let is_open = self.requested(&key).map_or(opens_at_first, |first| first.is_some());
        row.toggle = Some((is_open, self.link(&key, (!is_open).then_some(0))));
        // The parent knows neither that a child is suspended or terminated, nor that a child continues after its end.
        let (mut child, mut is_unreadable) = (None, false);
        if is_open || step.state != StepState::Completed {
            let found = self.hub.find_instance(id).await;
            (is_unreadable, child) = (found.is_err(), found.ok().flatten());
        }
        // The id can now belong to another instance, or to a later attempt of the same parent.
        let child =
            child.filter(|it| it.parent_instance_id.as_deref() == Some(owner.run.instance_id()));
        let child = child
            .filter(|it| step.state != StepState::Failed || Some(it.created_at) <= step.ended_at);
        if let Some(child) = &child {
            row.class = child.status.name();
        }
        self.push(depth, row);
        if !is_open {
            return;
        }
        let has_room = self.rows.len() < ROWS_MAX && self.reads < READS_MAX && depth < DEPTH_MAX;
        if child.is_some()
            && has_room
            && let Ok(run) = self.hub.execution_with_leases(id, "").await
        {
            self.reads += 1 + (run.history_bytes / READ_BYTES) as usize;
            return self.add_execution(run, key, depth + 1).await;
        }
        let text = if child.is_some() || is_unreadable {
            "Open the page of this child"
        } else {
            "This run of the child is not stored"
        };
        self.rows.push(Row {
            depth: depth + 1,
            content: RowContent::More(text.to_owned(), self.page.links.instance(id)),
        });
    }

    async fn add_group(&mut self, owner: &Owner<'_>, mut steps: Vec<&Step>, depth: usize) {
        let (key, now) = (format!("{}.g{}", owner.key, steps[0].number), self.now);
        let time = |step: &Step| step.ended_at.unwrap_or(now).since(step.scheduled_at);
        let with_state = |state| steps.iter().filter(|step| step.state == state).count();
        let (failed, open) = (with_state(StepState::Failed), with_state(StepState::Open));
        let mut whole = steps[0].clone();
        whole.name = format!("{} ×{}", whole.name, number(steps.len()));
        whole.ended_at = steps.iter().filter_map(|step| step.ended_at).max().filter(|_| open == 0);
        whole.started_at = steps.iter().filter_map(|step| step.started_at).min();
        whole.instance_id = None;
        let unneeded = with_state(StepState::Unneeded);
        let all_wait =
            steps.iter().all(|step| state_class(step) == "pending") || whole.waits_for_worker;
        let class = match (failed, open, unneeded) {
            (1.., ..) => "failed",
            _ if all_wait => "pending",
            (_, 1.., _) => "running",
            (.., 1..) => "unneeded",
            _ => "completed",
        };

        steps.sort_by_key(|step| Reverse(time(step)));
        let unneeded_name = steps
            .iter()
            .find(|step| step.state == StepState::Unneeded)
            .map_or("", |step| state_name(step));
        let counts = [(failed, "failed"), (open, "open"), (unneeded, unneeded_name)]
            .into_iter()
            .filter(|(count, _)| *count > 0);
        let mut summary: String =
            counts.map(|(count, state)| format!("{} {state}, ", number(count))).collect();
        summary += &format!(
            "p50 {}, slowest {}",
            duration(time(steps[steps.len() / 2])),
            duration(time(steps[0]))
        );
        steps.sort_by_key(|step| {
            (Some(step.number) != owner.failed_step, step.state != StepState::Failed)
        });

        let explains_failure = Some(steps[0].number) == owner.failed_step
            && owner.run.status == InstanceStatus::Failed;
        let first = self
            .requested(&key)
            .unwrap_or_else(|| explains_failure.then_some(0))
            .filter(|_| self.rows.len() < ROWS_MAX);
        let link = self.link(&key, first.xor(Some(0)));
        let toggle = Some((first.is_some(), link.clone()));
        self.push(
            depth,
            StepRow {
                step: whole,
                owner: owner.run.instance_id().to_owned(),
                class,
                link,
                is_selected: false,
                toggle,
                summary: Some(summary),
            },
        );
        let Some(first) = first.map(|first| first.min(steps.len())) else { return };
        self.add_more(&key, depth + 1, first, "slower", first.saturating_sub(NESTED_ENTRIES));
        for step in steps.iter().skip(first).take(NESTED_ENTRIES) {
            self.add_step(owner, step, depth + 1).await;
        }
        self.add_more(
            &key,
            depth + 1,
            steps.len().saturating_sub(first + NESTED_ENTRIES),
            "more",
            first + NESTED_ENTRIES,
        );
    }

    fn push(&mut self, depth: usize, row: StepRow) {
        self.rows.push(Row { depth, content: RowContent::Step(Box::new(row)) });
    }

    /// Adds the link to `count` hidden entries. The link shows the row `key` from its entry `first`.
    fn add_more(&mut self, key: &str, depth: usize, count: usize, word: &str, first: usize) {
        if count > 0 {
            let content =
                RowContent::More(format!("{} {word}", number(count)), self.link(key, Some(first)));
            self.rows.push(Row { depth, content });
        }
    }

    /// Returns the state of a row in the URL: `Some(None)` if the row is closed, otherwise its first entry.
    fn requested(&self, key: &str) -> Option<Option<usize>> {
        self.page
            .query
            .all("open")
            .find_map(|it| Some(it.strip_prefix(key)?.strip_prefix(':')?.parse().ok()))
    }

    fn link(&self, key: &str, first: Option<usize>) -> Link {
        let prefix = format!("{key}:");
        let own = format!("{prefix}{}", first.map(|first| first.to_string()).unwrap_or_default());
        let others = self.page.query.all("open").filter(|other| !other.starts_with(&prefix));
        self.page.here().with_all("open", [own.as_str()].into_iter().chain(others.take(READS_MAX)))
    }
}

/// Returns the entries of an instance in their order. An entry is one step, or all steps of a group.
fn group(steps: &[Step]) -> Vec<Vec<&Step>> {
    let mut groups: HashMap<_, Vec<_>> = HashMap::new();
    steps
        .iter()
        .for_each(|step| groups.entry((step.turn, step.kind, &step.name)).or_default().push(step));
    let (mut entries, small): (Vec<_>, Vec<_>) =
        groups.into_values().partition(|group| group.len() > UNGROUPED_MAX);
    entries.extend(small.into_iter().flatten().map(|step| vec![step]));
    entries.sort_unstable_by_key(|entry| entry[0].number);
    entries
}
