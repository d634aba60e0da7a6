//! The list of jobs, and the page of one job.

use std::sync::Arc;

use durahub_api::Call;
use durahub_api::model::{HubView, Job, JobPhase};
use maud::{Markup, html};

use crate::dashboard::links::Section;
use crate::dashboard::page::{Page, PageResult};
use crate::dashboard::parts::text::{
    capitalize, exact_time, instances, name, number, relative_time, shorten,
};
use crate::dashboard::parts::{badge, instance_link, meter, table};

pub(crate) async fn list(page: Arc<Page>, hub: HubView) -> PageResult {
    let jobs = hub.jobs().await?;
    let rows = html! {
        @for job in &jobs {
            @let (class, word) = phase(job);
            tr data-key=(job.number) {
                td { (badge(class, word)) }
                td { a href=(page.links.section(Section::Jobs).join(job.number)) { (title(job)) } }
                td.id.cut { (shorten(&job.q, 120)) }
                td { (progress(job)) (number(job.changed)) " of " (matches(job)) }
                td.number { (number(job.skipped)) }
                td { (relative_time(job.created_at)) }
                td { (name(&job.created_by)) }
            }
        }
    };
    page.live("Jobs", html! {
        div.title { h1 { "Jobs" } }
        section #jobs {
            @if jobs.is_empty() {
                p.empty {
                    "This task hub has no jobs. A job applies one action to many instances. To create one, filter "
                    a href=(page.links.list("status:failed")) { "the orchestrations" } " and choose an action."
                }
            } @else {
                (table("Jobs", &["State", "Job", "Filter", "Changed", "#Skipped", "Created", "User"], rows))
            }
        }
    })
}

pub(crate) async fn show(page: Arc<Page>, hub: HubView) -> PageResult {
    let job = hub.job(page.path.number("job")?).await?;
    let (links, (class, word)) = (&page.links, phase(&job));
    let buttons: &[_] = match job.phase {
        _ if !page.may(Call::ChangeJob) => &[],
        JobPhase::Waiting => &[("stop-job", "Undo")],
        JobPhase::Running => &[("pause-job", "Pause"), ("stop-job", "Stop")],
        JobPhase::Paused => &[("resume-job", "Resume"), ("stop-job", "Stop")],
        JobPhase::Stopped | JobPhase::Finished => &[],
    };
    let omitted = job.matches.saturating_sub(job.changed + job.skipped);
    page.live(&title(&job), html! {
        nav.ancestors aria-label="Parents" { a href=(links.section(Section::Jobs)) { "Jobs" } }
        div.title {
            h1 { (title(&job)) }
            div.actions {
                @for (form, label) in buttons {
                    form method="post" action=(links.page(form).with("job", job.number)) data-key=(form) {
                        button { (label) }
                    }
                }
            }
        }
        section #headline {
            div class={ "headline " (class) } data-countdown[job.phase == JobPhase::Waiting] {
                @if job.phase == JobPhase::Waiting {
                    p { "The job starts " (relative_time(job.starts_at)) ". Nothing has changed yet." }
                } @else {
                    p {
                        (capitalize(word)) ". The job has changed " b { (number(job.changed)) } " of " (matches(&job))
                        " instances, and skipped " (number(job.skipped)) "."
                        @if job.phase == JobPhase::Finished && omitted > 0 {
                            " " (instances(omitted)) " no longer matched the filter."
                        }
                        @if let Some(filter) = &job.result_filter && job.changed > 0 {
                            " " a #changed href=(links.list(filter)) {
                                @if job.new_id { "Show the new instances" } @else { "Show the changed instances" }
                            }
                        }
                    }
                }
                (progress(&job))
            }
        }
        section #facts { (facts(&page, &job)) }
        section #skipped {
            @if !job.skipped_instances.is_empty() {
                h2 { "Skipped instances" }
                (table("Skipped instances", &["Id", "Reason"], html! {
                    @for it in &job.skipped_instances {
                        tr { td { (instance_link(links, &it.instance_id)) } td { (it.reason) } }
                    }
                }))
            }
        }
    })
}

fn facts(page: &Page, job: &Job) -> Markup {
    html! {
        dl.facts {
            dt { "Filter" }
            dd {
                a.id href=(page.links.list(&job.q)) { @if job.q.is_empty() { "none" } @else { (shorten(&job.q, 300)) } }
            }
            @if let Some(event) = &job.event { dt { "Event" } dd { (name(event)) } }
            @if job.recursive { dt { "Children" } dd { "included" } }
            @if job.new_id { dt { "New ids" } dd { "the old id, followed by " code { "-job" (job.number) } } }
            dt { "Rate" } dd { "at most " (instances(job.rate)) " per second" }
            dt { "Created" } dd { (exact_time(job.created_at)) " by " (name(&job.created_by)) }
            @if let Some(ended) = job.ended_at { dt { "Ended" } dd { (exact_time(ended)) } }
        }
    }
}

fn title(job: &Job) -> String {
    format!("Job {}: {}", job.number, job.action.info().label)
}

/// Returns the class of the symbol, and the word, for the phase of a job.
fn phase(job: &Job) -> (&'static str, &'static str) {
    match job.phase {
        JobPhase::Waiting => ("pending", "waiting"),
        JobPhase::Running => ("running", "running"),
        JobPhase::Paused => ("suspended", "paused"),
        JobPhase::Stopped => ("terminated", "stopped"),
        JobPhase::Finished => ("completed", "finished"),
    }
}

fn matches(job: &Job) -> String {
    let is_exact = job.is_exact || job.phase == JobPhase::Finished;
    format!(
        "{}{}",
        if is_exact { "" } else { "at least " },
        number(job.matches.max(job.changed + job.skipped))
    )
}

fn progress(job: &Job) -> Markup {
    if job.phase == JobPhase::Finished {
        meter(1, 1)
    } else {
        meter(job.changed + job.skipped, job.matches)
    }
}
