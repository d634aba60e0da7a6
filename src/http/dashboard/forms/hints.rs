//! Shows what the current input of a form means, before the user submits it.

use durahub_api::changes::{
    ChangeLimit, ChangeSchedule, ChangeSettings, Operation as _, SignalEntity, SignalRequest,
    StartInstance, StartRequest,
};
use durahub_api::model::ServerScheduleChange;
use maud::{Markup, html};
use tonic::Status;

use super::change::Change;
use crate::dashboard::page::Page;
use crate::dashboard::parts::text::{
    count, exact_time, in_zone, instances, relative_time, sentence,
};
use crate::dashboard::parts::warnings;

pub(super) async fn show(page: &Page, change: &Result<Change, Status>) -> Markup {
    let mut texts = Vec::new();
    let meaning = match change {
        Err(status) => Some(html! { p.bad { (sentence(status.message())) } }),
        Ok(change) => meaning(page, change, &mut texts).await,
    };
    html! { div #hints role="status" { (warnings(&texts)) (meaning.unwrap_or_default()) } }
}

async fn meaning(page: &Page, change: &Change, warnings: &mut Vec<String>) -> Option<Markup> {
    let hub = async || page.hub().await.ok();
    match change {
        Change::Start(StartInstance {
            request: StartRequest { scheduled_start_at: Some(time), .. },
            ..
        })
        | Change::Signal(SignalEntity {
            request: SignalRequest { scheduled_at: Some(time), .. },
            ..
        }) => {
            Some(html! { p { "Starts at " (exact_time(*time)) ", " (relative_time(*time)) "." } })
        }
        Change::ServerSchedule(ChangeSchedule {
            change: ServerScheduleChange::Put { settings, .. },
            ..
        }) if settings.cron.len() + settings.every_seconds.len() > 0 => {
            hub().await?;
            let preview = match settings.preview() {
                Ok(preview) => preview,
                Err(problem) => return Some(html! { p.bad { (sentence(&problem)) } }),
            };
            warnings.extend(preview.warnings);
            Some(html! {
                @if preview.next_times.is_empty() { p { "The schedule has no further times." } } @else { p { "Next times:" } }
                ul.affected {
                    @for time in preview.next_times { li { span.id { (in_zone(time, &preview.zone)) } " " span.muted { (relative_time(time)) } } }
                }
            })
        }
        Change::ServerSchedule(ChangeSchedule {
            name,
            change: ServerScheduleChange::Backfill(request),
        }) => {
            let runs = Box::pin(hub().await?.count_backfill(name, request)).await.ok()?;
            Some(html! { p { "Adds " (count(runs, "run", "runs")) "." } })
        }
        Change::Handlers(handlers) => {
            warnings
                .extend(hub().await?.misspelt_handlers(&handlers.clone().into_settings()).await);
            None
        }
        Change::Limit(ChangeLimit { target, change }) => {
            let uncounted = Box::pin(hub().await?.preview_limit(target, change)).await;
            warnings.push(uncounted.ok()??.to_string());
            None
        }
        Change::Settings(ChangeSettings { values, .. }) => {
            warnings.extend(change.warnings());
            let expiring =
                hub().await?.count_expiring(values).await.ok().filter(|it| it.count > 0)?;
            let at_least = if expiring.next.is_some() { "at least " } else { "" };
            warnings.push(format!(
                "the shorter retention purges {at_least}{} at once",
                instances(expiring.count)
            ));
            None
        }
        _ => None,
    }
}
