//! One whole payload, as a page or as a download.

use std::sync::Arc;

use axum::body::Body;
use durahub_api::Call;
use durahub_api::model::{Failure, HubView};
use durahub_base::threads::on_main_threads;
use futures::stream;
use maud::html;
use tonic::Status;

use crate::dashboard::page::{Content, Page, PageResult, Reply};
use crate::dashboard::parts::instance_link;
use crate::dashboard::parts::payload::causes;
use crate::dashboard::parts::text::capitalize;
use crate::download;

pub(crate) async fn show(page: Arc<Page>, hub: HubView) -> PageResult {
    page.caller.authorize(Call::GetInstance, &hub.name)?;
    let (id, field) = (page.query.get("id"), page.query.get("field"));
    let execution = page.query.get("execution");
    let payloads = match field {
        "history" => return history(hub, id, execution).await,
        "state" => vec![("state", hub.entity(id).await?.state)],
        _ if page.query.has("call") => {
            let it = hub.call(id, page.query.get("call"), Default::default()).await?;
            vec![("output", it.output), ("error", it.failure.as_ref().map(error_text))]
        }
        _ if page.query.has("step") => {
            let it = hub
                .step(&hub.execution_by_id(id, execution).await?, page.query.number("step")?)
                .await?;
            vec![
                ("input", it.input),
                ("output", it.output),
                ("error", it.failure.as_ref().map(error_text)),
            ]
        }
        _ => {
            let it = match execution {
                "" => hub.instance(id).await?,
                _ => hub.instance_in(&hub.execution_by_id(id, execution).await?).await?,
            };
            let error = it.error().map(error_text);
            vec![
                ("input", it.input),
                ("output", it.output),
                ("status", it.custom_status),
                ("error", error),
            ]
        }
    };
    let Some((name, Some(text))) = payloads.into_iter().find(|(name, _)| *name == field) else {
        return Err(Status::not_found("this payload does not exist"));
    };
    if page.query.has("download") {
        return Ok(Reply::Raw(download(name, text)));
    }
    Ok(Content::new(
        &capitalize(name),
        html! {
            div.title {
                h1 { (capitalize(name)) } (instance_link(&page.links, id))
                div.actions { a.button href=(page.here().with("download", 1)) { "Download" } }
            }
            pre.whole { (text) }
        },
    )
    .into())
}

fn error_text(failure: &Failure) -> String {
    let texts = causes(failure).map(|it| {
        let [message, stack] =
            [&it.error_message, &it.stack_trace].map(|text| text.as_deref().unwrap_or_default());
        format!("{}: {message}\n{stack}\n", it.error_type)
    });
    texts.collect::<Vec<_>>().join("Caused by ")
}

/// Sends the events of a history as JSON lines. The node reads each part only when the browser has taken the last one.
async fn history(hub: HubView, id: &str, execution: &str) -> PageResult {
    let run = hub.execution_by_id(id, execution).await?;
    let parts = stream::try_unfold((hub, run, 0), |(hub, run, from)| {
        on_main_threads(async move {
            let events = hub.events(&run, from, usize::MAX).await?;
            let lines: String = events.iter().map(|it| format!("{}\n", it.event)).collect();
            Ok::<_, Status>(events.last().map(|last| (lines, (hub, run, last.index + 1))))
        })
    });
    Ok(Reply::Raw(download("history", Body::from_stream(parts))))
}
