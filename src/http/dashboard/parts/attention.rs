//! The lines below the navigation bar. Each line names a current problem and links to its cause.

use durahub_api::Call;
use durahub_api::model::{
    Cluster, HeldInstances, HubProblem, ItemKind, MINUTE, NameHealth, RefusedName, ScheduleGap,
    ServerRetries, Time,
};
use durahub_base::input::words::quote;
use durahub_base::telemetry::health::Phase;
use durahub_proto::peer::{HarmfulItems, Isolation};
use maud::{Markup, html};

use super::text::{bytes, count, name, number, rough_duration};
use crate::dashboard::links::{Link, Section};
use crate::dashboard::page::Page;

/// Number of lines that are visible at once, and number of lines after a click.
const VISIBLE: usize = 3;
const LINES_MAX: usize = 20;

/// A replica is far behind with this many missing log entries.
const FAR_BEHIND: u64 = 10_000;

struct Line {
    text: String,
    /// The label and the target.
    link: Option<(String, Link)>,
    /// The labels and the links of the forms that help.
    forms: Vec<(&'static str, Link)>,
}

/// Returns the lines, the worst first. `stale` contains the partitions that the page has read without a quorum.
pub(crate) async fn lines(page: &Page, stale: &[u32]) -> Markup {
    let (caller, mut lines) = (&page.caller, Vec::<Line>::new());
    let to_cluster = page
        .may(Call::Status)
        .then(|| ("Cluster".to_owned(), page.links.section(Section::Cluster)));
    let mut of_cluster = Vec::from_iter(without_leader(stale, "data may be old"));
    let health = caller.port.health.report();
    match health.phase {
        Phase::Draining => of_cluster.push("This node is draining, and will stop soon.".to_owned()),
        Phase::Unready => of_cluster
            .extend(health.obstacle().map(|reason| format!("This node is not ready: {reason}."))),
        Phase::Starting | Phase::Ready => {}
    }
    if page.may(Call::Status)
        && let Ok(cluster) = caller.backend.cluster.recent_status().await
    {
        of_cluster.extend(cluster_problems(&cluster, stale));
    }
    lines.extend(of_cluster.into_iter().map(|text| Line {
        text,
        link: to_cluster.clone(),
        forms: Vec::new(),
    }));
    if page.may(Call::ViewTaskHub)
        && let Some(hub) = caller.backend.api.known_view(&page.links.hub)
    {
        let problems = hub.problems(|name| caller.may(Call::ViewTaskHub, name)).await;
        lines.extend(problems.iter().take(LINES_MAX).map(|problem| describe(page, problem)));
    }
    let show = |Line { text, link, forms }: &Line| {
        html! {
            p data-key=(identity(&page.links.hub, text)) {
                i.symbol.warning {} span { (text) }
                @if let Some((label, link)) = link { a href=(link) { (label) " ›" } }
                @for (label, form) in forms { a href=(form) data-dialog { (label) } }
                button.quiet.script-only data-dismiss title="Hide for an hour" aria-label="Hide for an hour" { "×" }
            }
        }
    };
    let (first, more) = lines.split_at(lines.len().min(VISIBLE));
    html! {
        @for line in first { (show(line)) }
        @if !more.is_empty() { details { summary { (more.len()) " more" } @for line in more { (show(line)) } } }
    }
}

/// Identifies a problem for the browser of a user who hides it. The result stays while the numbers of a line change.
fn identity(hub: &str, text: &str) -> String {
    const CHANGING: [&str; 14] = [
        "ms", "s", "min", "h", "days", "has", "have", "is", "are", "B", "KiB", "MiB", "GiB", "TiB",
    ];
    let (mut kept, mut previous) = (vec![hub], "");
    for word in text.split(' ').map(|word| word.trim_end_matches(['.', ','])) {
        let is_amount = word.chars().all(|c| c.is_ascii_digit() || ".,:".contains(c))
            && !["node", "partition"].contains(&previous.to_lowercase().as_str());
        if !is_amount && !CHANGING.contains(&word) {
            kept.push(
                word.strip_suffix("ies").unwrap_or_else(|| word.trim_end_matches(['s', 'y'])),
            );
        }
        previous = word;
    }
    kept.join(" ")
}

fn without_leader(partitions: &[u32], consequence: &str) -> Option<String> {
    let numbers = partitions.iter().map(u32::to_string).collect::<Vec<_>>().join(", ");
    match partitions {
        [] => None,
        [_] => Some(format!("Partition {numbers} has no leader. Its {consequence}.")),
        _ => Some(format!("Partitions {numbers} have no leader. Their {consequence}.")),
    }
}

/// Returns one sentence for each problem of the cluster. Omits the partitions in `reported`.
pub(crate) fn cluster_problems(cluster: &Cluster, reported: &[u32]) -> Vec<String> {
    let leaderless =
        cluster.partitions.iter().filter(|it| it.leader.is_none()).map(|it| it.partition);
    let leaderless: Vec<_> =
        leaderless.filter(|partition| *partition > 0 && !reported.contains(partition)).collect();
    let mut problems = Vec::from_iter(without_leader(&leaderless, "instances do not continue"));
    for node in cluster.nodes.iter().filter(|node| node.state != "expected") {
        let id = node.node;
        let replicas =
            || cluster.partitions.iter().flat_map(|it| &it.replicas).filter(|it| it.node == id);
        if !node.is_reachable {
            problems.push(format!("Node {id} does not answer."));
        } else if let Some(behind @ FAR_BEHIND..) =
            replicas().filter_map(|replica| replica.entries_behind).max()
        {
            problems
                .push(format!("A replica on node {id} is {} log entries behind.", number(behind)));
        }
        if !node.slow_reason.is_empty() {
            problems.push(format!(
                "Node {id} is slow, and leads only where no other node can: {}.",
                node.slow_reason
            ));
        }
        if replicas().any(|replica| replica.is_quarantined) {
            problems.push(format!(
                "A replica on node {id} was stopped, because its data differs from the others."
            ));
        }
        if replicas().any(|replica| replica.has_damaged_rows) {
            problems.push(format!("A cold file of node {id} is damaged. Its log names the file."));
        }
        for (resource, kind) in [(node.disk, "disk space"), (node.memory, "memory")] {
            if let Some(free) = resource.filter(|it| it.is_short).map(|it| bytes(it.free_bytes)) {
                problems.push(format!(
                    "Node {id} has only {free} of free {kind}, and refuses new instances."
                ));
            }
        }
    }
    problems
}

pub(crate) fn refusal(refused: &RefusedName) -> String {
    format!(
        "Worker {} does not know the {} {}.",
        name(&refused.worker),
        refused.kind.name(),
        name(&refused.name)
    )
}

/// The sentence about a name that fails or has become slow.
pub(crate) fn trouble(page: &Page, health: &NameHealth) -> Option<String> {
    let (text, since) = health.trouble()?;
    let paused = if health.is_paused { " It is paused." } else { "" };
    Some(format!("{} {text} since {}.{paused}", name(&health.name), time_of_day(page, since)))
}

/// The rest of the sentence about an activity that the server retries.
pub(crate) fn retry_text(page: &Page, retries: &ServerRetries) -> String {
    retries.describe(&time_of_day(page, retries.since))
}

/// The sentence about the instances of one name that are held with one error.
pub(crate) fn held_text(held: &HeldInstances) -> String {
    let (instances, error) = (count(held.count, "instance", "instances"), name(&held.error_type));
    let verb = if held.count == 1 { "is" } else { "are" };
    let subject = format!("{instances} of {} {verb} held", name(&held.name));
    match held.is_bug {
        true => format!("{subject} by {error}. Deploy a fix."),
        false => format!(
            "{subject}, because the workers' code does not fit their history ({error}). Roll the deploy back."
        ),
    }
}

/// The sentence about a schedule that has skipped or missed runs.
pub(crate) fn gap_text(page: &Page, schedule: &str, gap: &ScheduleGap) -> String {
    let reason = match &gap.blocking_instance_id {
        Some(run) => format!("{} had not ended", name(run)),
        None => "the server was down or late".to_owned(),
    };
    let since = time_of_day(page, gap.since);
    format!("Schedule {schedule} has {} since {since}, because {reason}.", gap.summary)
}

/// A time in the user's zone. One that is older than a day also has its date.
fn time_of_day(page: &Page, time: Time) -> String {
    let format = if time.age() < 24 * 60 * MINUTE { "%H:%M %Z" } else { "%Y-%m-%d %H:%M %Z" };
    let instant = jiff::Timestamp::from_nanosecond(time.0.into()).unwrap_or_default();
    instant.to_zoned_datetime(page.times.zone.clone()).strftime(format).to_string()
}

/// `None` if the user cannot resend exactly this name.
pub(crate) fn resend_link(page: &Page, activity: &str) -> Option<Link> {
    let is_allowed = page.may(Call::ResendActivities) && !activity.contains('*');
    is_allowed.then(|| page.links.page("resend").with("name", activity))
}

/// `None` if the user cannot pause exactly this name.
pub(crate) fn pause_link(page: &Page, health: &NameHealth) -> Option<Link> {
    let form = page
        .links
        .page("limit-pause")
        .with("kind", health.kind.limit_name())
        .with("name", &health.name);
    (page.may(Call::SetLimit) && health.can_have_own_rule() && !health.is_paused).then_some(form)
}

fn harm(items: &HarmfulItems) -> String {
    let harm = match items.isolation() {
        Isolation::TooManyCopies => "hangs in all workers",
        Isolation::Returned => {
            "comes back from all workers, and waits for a new worker or a resend"
        }
        _ => "probably ends its worker",
    };
    let item = match ItemKind::from_number(items.kind) {
        ItemKind::Entity => "first operation".to_owned(),
        kind => format!("{} {}", kind.name(), name(&items.name)),
    };
    let mut text = format!("The {item} of {} {harm}.", name(&items.instance));
    if items.count > 1 {
        text += &format!(" This name has {} such work items.", number(items.count));
    }
    text
}

/// Begins a sentence, such as `3 charge activities have`.
fn work_has(amount: impl std::fmt::Display, kind: ItemKind, work: &str) -> String {
    let [one, many] = match kind {
        ItemKind::Orchestrator => ["orchestration has", "orchestrations have"],
        ItemKind::Activity => ["activity has", "activities have"],
        ItemKind::Entity => ["entity has", "entities have"],
    }
    .map(|words| format!("{} {words}", name(work)));
    count(amount, &one, &many)
}

fn describe(page: &Page, problem: &HubProblem) -> Line {
    let links = &page.links;
    let mut link = Some(("Workers".to_owned(), links.section(Section::Workers)));
    let mut forms = Vec::new();
    let text = match problem {
        HubProblem::Troubled(it) => {
            link = Some(("Details".to_owned(), links.health_of(it.kind, &it.name)));
            forms.extend(pause_link(page, it).map(|form| ("Pause…", form)));
            trouble(page, it).unwrap_or_default()
        }
        HubProblem::LongRetries(it) => {
            let filter = format!("step:{} retrying:yes", quote(&it.name));
            link = Some(("Retrying instances".to_owned(), links.list(&filter)));
            forms.extend(resend_link(page, &it.name).map(|form| ("Resend…", form)));
            format!(
                "{}{} kept failing for up to {}. The server still retries.",
                if it.has_more { "At least " } else { "" },
                work_has(it.count, ItemKind::Activity, &it.name),
                rough_duration(it.since.age())
            )
        }
        HubProblem::Frozen => {
            link = None;
            format!(
                "Task hub {hub} is frozen. It refuses changes and hands out no work until an operator runs: durahub hub unfreeze {hub}",
                hub = links.hub
            )
        }
        HubProblem::MissingNode(node) => {
            format!("The workers and the measurements of node {node} are missing.")
        }
        HubProblem::NoWorker { waiting, since } => format!(
            "{} waited for up to {}. No worker is connected to task hub {}.",
            count(waiting, "work item has", "work items have"),
            rough_duration(since.age()),
            links.hub
        ),
        HubProblem::Held(held) => {
            let filter = format!("held:yes name:{}", quote(&held.name));
            link = Some(("Held instances".to_owned(), links.list(&filter)));
            held_text(held)
        }
        HubProblem::MoreHeld(held) => {
            link = Some(("Held instances".to_owned(), links.list("held:yes")));
            format!(
                "{} held by an error that is not listed here.",
                count(held, "orchestration is", "orchestrations are")
            )
        }
        HubProblem::FailedHandlers(failed, filter) => {
            link = Some(("Failed handlers".to_owned(), links.list(filter)));
            format!(
                "{} failed or ended early, so some steps may not be undone.",
                count(failed, "handler has", "handlers have")
            )
        }
        HubProblem::Paused { name: limit, waiting } => {
            link = Some(("Rules".to_owned(), links.section(Section::Limits)));
            format!(
                "{} waiting, because {} is paused.",
                count(waiting, "work item is", "work items are"),
                name(limit)
            )
        }
        HubProblem::Unclaimed(work) => {
            let waiting = work_has(work.waiting, work.kind, &work.name);
            let time = rough_duration(work.since.age());
            format!("{waiting} waited for up to {time}. No connected worker handles this name.")
        }
        HubProblem::Refused(refused) => format!(
            "{} It has refused {}.",
            refusal(refused),
            count(refused.count, "work item", "work items")
        ),
        HubProblem::SlotsFull(backlog) => format!(
            "All {} {} slots are in use. The oldest work item has waited for {}.",
            number(backlog.slots_total),
            backlog.kind.name(),
            rough_duration(backlog.since.map_or(0, |since| since.age()))
        ),
        HubProblem::Overdue(it) => {
            link = Some(("Oldest instance".to_owned(), links.instance(&it.instance)));
            let usual = match it.longest {
                0 => "No recent attempt has completed".to_owned(),
                longest => format!("The longest recent attempt took {}", rough_duration(longest)),
            };
            format!(
                "{} run for up to {}. {usual}.",
                work_has(it.count, ItemKind::Activity, &it.name),
                rough_duration(Time(it.since).age())
            )
        }
        HubProblem::Harmful(it) => {
            link = Some(("Details".to_owned(), links.instance(&it.instance)));
            harm(it)
        }
        HubProblem::SilentWorker(worker) => {
            format!("Worker {} lets work expire, and answers nothing.", name(worker))
        }
        HubProblem::ManyFailures { failed, ended } => {
            link = Some(("Failed instances".to_owned(), links.list("status:failed ended:-5m")));
            format!("{} of {} instances failed in the last 5 min.", number(failed), number(ended))
        }
        HubProblem::Gap(schedule, gap) => {
            link = Some(("Schedule".to_owned(), links.schedule(schedule)));
            gap_text(page, schedule, gap)
        }
        HubProblem::MoreGaps(schedules) => {
            link = Some(("Schedules".to_owned(), links.section(Section::Schedules)));
            let schedules = count(schedules, "more schedule has", "more schedules have");
            format!("{schedules} skipped or missed runs.")
        }
        HubProblem::OldLock(lock) => {
            link = Some(("Entity".to_owned(), links.instance(&lock.entity_id)));
            let owner = lock.owner.as_ref();
            format!(
                "{} has held the lock of {} for {}. {} waiting.",
                name(owner.map_or("", |it| &it.instance_id)),
                name(&lock.entity_id),
                rough_duration(owner.and_then(|it| it.since).map_or(0, |since| since.age())),
                count(lock.waiting_count, "orchestration is", "orchestrations are")
            )
        }
        HubProblem::MissingHub { name: hub, is_worker, similar } => {
            let may_create = page.caller.may(Call::CreateTaskHub, hub)
                && page.caller.backend.api.allows_hub_calls();
            link = may_create.then(|| {
                (format!("Create {}", name(hub)), links.root("/forms/create-hub").with("name", hub))
            });
            let client = if *is_worker { "worker" } else { "client" };
            let similar =
                similar.as_ref().map(|it| format!(" Similar name: {it}.")).unwrap_or_default();
            format!("A {client} asked for task hub {}, which does not exist.{similar}", name(hub))
        }
    };
    Line { text, link, forms }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hidden_problem_stays_hidden_while_its_numbers_change() {
        let same = |a, b| identity("shop", a) == identity("shop", b);
        assert!(same(
            "1 pay activity has waited for up to 12 s.",
            "1,200 pay activities have waited for up to 3 min."
        ));
        assert!(!same("1 pay activity has waited.", "1 ship activity has waited."));
        assert!(!same("Node 1 does not answer.", "Node 2 does not answer."));
    }
}
