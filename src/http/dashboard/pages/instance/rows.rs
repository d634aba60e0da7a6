//! Chooses the rows of a timeline. The number of rows and reads has a limit, however large the tree of instances is.
//!
//! The URL contains the state. Each row that can open has a key: the numbers of the steps that lead to it, such as
//! `3.0`. The parameter `open=KEY:N` opens a row at its entry N, and `open=KEY:` closes the row.

use std::cmp::Reverse;

use durahub_api::model::{
    Execution, HubView, InstanceStatus, JoinedStep, Step, StepKind, StepState, Time,
};
use futures::FutureExt as _;
use futures::future::BoxFuture;

use super::entries::{Entry, first_shown, group, has_filter, matches_filter};
use super::states::{failed_step, state_class, state_name};
use crate::dashboard::links::Link;
use crate::dashboard::page::Page;
use crate::dashboard::parts::text::{count, duration, error_name, number, rough_duration};

/// The row of a retried step draws at most this many attempts and timers.
const BARS_MAX: usize = 20;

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
    /// Statistics of a group, or of the attempts of a step.
    pub(super) summary: Option<String>,
    /// The last attempts and timers of a retried step.
    pub(super) parts: Vec<Step>,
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
            let failed_step = failed_step(&run).map(|step| step.number);
            let has_few_children = steps.iter().filter(|step| step.kind == StepKind::Child).count()
                <= OPEN_CHILDREN_MAX;
            let owner = Owner { run: &run, key: &key, failed_step, has_few_children };
            let is_filtered = depth == 0 && has_filter(self.page);
            let mut steps = run.joined_steps();
            steps.retain(|step| !is_filtered || matches_filter(self.page, step));
            let entries = group(&steps);
            let size = if depth == 0 { TOP_ENTRIES } else { NESTED_ENTRIES };
            let first =
                if is_filtered { 0 } else { first_shown(&entries, run.status, failed_step) };
            let first = self.requested(&key).flatten().unwrap_or(first).min(entries.len());
            self.add_more(&key, depth, first, "earlier", first.saturating_sub(size));
            for entry in entries.iter().skip(first).take(size) {
                match entry.as_slice() {
                    [step] => self.add_attempts(&owner, step, depth).await,
                    _ => self.add_group(&owner, entry.clone(), depth).await,
                }
            }
            self.add_rest(&key, depth, entries.len(), "later", first + size);
        }
        .boxed()
    }

    fn row(&self, owner: &Owner<'_>, step: &Step) -> StepRow {
        let query = &self.page.query;
        let of = if owner.key.is_empty() { "" } else { owner.run.instance_id() };
        StepRow {
            step: step.clone(),
            class: state_class(step),
            owner: owner.run.instance_id().to_owned(),
            link: self.page.here().with("step", step.number).with("of", of),
            is_selected: query.get("of") == of && query.get("step") == step.number.to_string(),
            toggle: None,
            summary: None,
            parts: Vec::new(),
        }
    }

    /// Adds one row for all attempts of a step. It opens to a row for each attempt and timer.
    async fn add_attempts(&mut self, owner: &Owner<'_>, step: &JoinedStep<'_>, depth: usize) {
        let (whole, parts) = (&*step.whole, &step.parts);
        if parts.len() == 1 {
            return self.add_step(owner, whole, depth).await;
        }
        let key = format!("{}.a{}", owner.key, parts[0].number);
        // The reason for the failure of a child is inside it.
        let opens_at_first =
            whole.kind == StepKind::Child && owner.failed_step == Some(whole.number);
        let newest = parts.len().saturating_sub(NESTED_ENTRIES);
        let first = self.first_entry(&key, opens_at_first.then_some(newest));
        let mut summary = count(step.attempts(), "attempt", "attempts");
        if let Some(error) = step.last_failure().and_then(|it| it.error_type.as_ref()) {
            summary += &format!(", {}", error_name(error));
        }
        if let Some(due) = whole.due_at
            && whole.state == StepState::Open
        {
            summary += &format!(", the next in {}", rough_duration(due.since(self.now)));
        }
        let row = StepRow {
            toggle: Some((first.is_some(), self.link(&key, first.xor(Some(newest))))),
            summary: Some(summary),
            parts: parts[parts.len().saturating_sub(BARS_MAX)..].iter().copied().cloned().collect(),
            ..self.row(owner, whole)
        };
        self.push(depth, row);
        let Some(first) = first.map(|first| first.min(parts.len())) else { return };
        self.add_more(&key, depth + 1, first, "earlier", first.saturating_sub(NESTED_ENTRIES));
        for part in parts.iter().skip(first).take(NESTED_ENTRIES) {
            self.add_step(owner, part, depth + 1).await;
        }
        self.add_rest(&key, depth + 1, parts.len(), "later", first + NESTED_ENTRIES);
    }

    async fn add_step(&mut self, owner: &Owner<'_>, step: &Step, depth: usize) {
        let (key, mut row) = (format!("{}.{}", owner.key, step.number), self.row(owner, step));
        if let Some(worker) = &step.worker
            && let Ok(report) = self.hub.report().await
        {
            row.step.worker = Some(report.worker_label(worker));
        }
        let (StepKind::Child, Some(id)) = (step.kind, step.instance_id.as_deref()) else {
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
        let child = child.filter(|it| {
            step.state != StepState::Failed
                || step.ended_at.is_some_and(|ended| it.created_at <= ended)
        });
        if let Some(child) = &child {
            row.class = child.status_word();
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
            "This generation of the child is not stored"
        };
        self.rows.push(Row {
            depth: depth + 1,
            content: RowContent::More(text.to_owned(), self.page.links.instance(id)),
        });
    }

    async fn add_group(&mut self, owner: &Owner<'_>, mut group: Entry<'_>, depth: usize) {
        let (key, now) = (format!("{}.g{}", owner.key, group[0].parts[0].number), self.now);
        let mut steps: Vec<&Step> = group.iter().map(|it| &*it.whole).collect();
        let retried = group.iter().filter(|it| it.is_retried()).count();
        let time = |step: &Step| step.ended_at.unwrap_or(now).since(step.scheduled_at);
        let with_state = |state| steps.iter().filter(|step| step.state == state).count();
        let (failed, open) = (with_state(StepState::Failed), with_state(StepState::Open));
        let mut whole = steps[0].clone();
        whole.name = format!("{} ×{}", whole.name, number(steps.len()));
        whole.ended_at =
            if open == 0 { steps.iter().filter_map(|step| step.ended_at).max() } else { None };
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
        let counts =
            [(failed, "failed"), (open, "open"), (retried, "retried"), (unneeded, unneeded_name)]
                .into_iter()
                .filter(|(count, _)| *count > 0);
        let mut summary: String =
            counts.map(|(count, state)| format!("{} {state}, ", number(count))).collect();
        summary += &format!(
            "p50 {}, slowest {}",
            duration(time(steps[steps.len() / 2])),
            duration(time(steps[0]))
        );
        group.sort_by_key(|JoinedStep { whole, .. }| {
            (
                Some(whole.number) != owner.failed_step,
                whole.state != StepState::Failed,
                whole.server_retries.is_none(),
                Reverse(time(whole)),
            )
        });

        let explains_failure = Some(group[0].whole.number) == owner.failed_step
            && owner.run.status == InstanceStatus::Failed;
        let first = self.first_entry(&key, explains_failure.then_some(0));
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
                parts: Vec::new(),
            },
        );
        let Some(first) = first.map(|first| first.min(steps.len())) else { return };
        self.add_more(&key, depth + 1, first, "slower", first.saturating_sub(NESTED_ENTRIES));
        for step in group.iter().skip(first).take(NESTED_ENTRIES) {
            self.add_attempts(owner, step, depth + 1).await;
        }
        self.add_rest(&key, depth + 1, steps.len(), "more", first + NESTED_ENTRIES);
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

    /// Adds the link to the entries from `first` on, if `total` has any.
    fn add_rest(&mut self, key: &str, depth: usize, total: usize, word: &str, first: usize) {
        self.add_more(key, depth, total.saturating_sub(first), word, first);
    }

    /// Returns the first entry of an open row, or `None` for a closed one.
    fn first_entry(&self, key: &str, at_first: Option<usize>) -> Option<usize> {
        if self.rows.len() < ROWS_MAX { self.requested(key).unwrap_or(at_first) } else { None }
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
