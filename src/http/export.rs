//! Downloads all orchestrations that match a filter, as CSV or as JSON. The node holds only one page in memory.

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use durahub_api::model::{HubView, Instance, InstancePage, Time};
use durahub_base::input::choice::one_of;
use durahub_base::threads::on_main_threads;
use futures::{StreamExt as _, stream};
use serde_json::json;
use tonic::Status;

const PAGE_ROWS: usize = 500;

/// Excel reads a file as UTF-8 only if it begins with a byte order mark.
const CSV_HEAD: &str = "\u{feff}instanceId,name,version,status,createdAt,completedAt,parentInstanceId,errorType,errorMessage,customStatus,tags,endCause,endReason,retryingStep,retryingErrorType,retryingErrorMessage\r\n";

/// If a later page cannot be read, the connection breaks, so that an incomplete file does not look complete.
pub(crate) async fn respond(hub: HubView, query: &str, format: &str) -> Result<Response, Status> {
    let format = one_of(if format.is_empty() { "json" } else { format }, &["csv", "json"], |it| it);
    let format = format.map_err(|remedy| Status::invalid_argument(format!("format: {remedy}")))?;
    let (is_csv, disposition) =
        (format == "csv", format!("attachment; filename={}.{format}", hub.name));
    let first = hub.search(query, "", PAGE_ROWS, Default::default()).await?;
    let later =
        stream::try_unfold((hub, query.to_owned(), first.next.clone()), |(hub, query, next)| {
            on_main_threads(async move {
                let Some(token) = next else { return Ok(None) };
                let page = hub.search(&query, &token, PAGE_ROWS, Default::default()).await?;
                let next = page.next.clone();
                Ok::<_, Status>(Some((page, (hub, query, next))))
            })
        });
    let mut separator = "\n";
    let mut row = move |instance: &Instance| match is_csv {
        true => csv_row(instance),
        false => format!("{}{}", std::mem::replace(&mut separator, ",\n"), json!(instance)),
    };
    let rows = move |page: InstancePage| page.items.iter().map(&mut row).collect::<String>();
    let (head, end, kind) = match is_csv {
        true => (CSV_HEAD, "", "text/csv; charset=utf-8"),
        false => ("[", "\n]\n", "application/json"),
    };
    let text = |text: &str| stream::iter([Ok(text.to_owned())]);
    let pages = futures::TryStreamExt::map_ok(stream::iter([Ok(first)]).chain(later), rows);
    let headers = [(header::CONTENT_TYPE, kind), (header::CONTENT_DISPOSITION, &disposition)];
    Ok((headers, Body::from_stream(text(head).chain(pages).chain(text(end)))).into_response())
}

fn csv_row(instance: &Instance) -> String {
    let optional = |text: Option<&String>| text.map(|text| cell(text)).unwrap_or_default();
    let time = |time: Option<Time>| time.map(|time| time.to_string()).unwrap_or_default();
    let (failure, tags) = (instance.failure.as_ref(), &instance.tags);
    let retrying = instance.retrying.as_ref();
    let cells = [
        cell(&instance.instance_id),
        cell(&instance.name),
        optional(instance.version.as_ref()),
        instance.status.name().to_owned(),
        time(Some(instance.created_at)),
        time(instance.completed_at),
        optional(instance.parent_instance_id.as_ref()),
        optional(failure.map(|it| &it.error_type)),
        optional(failure.and_then(|it| it.error_message.as_ref())),
        optional(instance.custom_status.as_ref()),
        if tags.is_empty() { String::new() } else { cell(&json!(tags).to_string()) },
        instance.end_cause.clone().unwrap_or_default(),
        optional(instance.end_reason.as_ref()),
        optional(retrying.map(|it| &it.step)),
        optional(retrying.map(|it| &it.failure.error_type)),
        optional(retrying.and_then(|it| it.failure.error_message.as_ref())),
    ];
    cells.join(",") + "\r\n"
}

/// Quotes a user's text. An apostrophe precedes a text that a spreadsheet would run as a formula, or would convert to a
/// number, a date or a truth value.
fn cell(text: &str) -> String {
    const MONTHS: &str =
        "january february march april may june july august september october november december";
    let letters = text.chars().filter(|c| c.is_alphabetic()).collect::<String>().to_lowercase();
    let is_month = letters.len() >= 3 && MONTHS.split(' ').any(|month| month.starts_with(&letters));
    let is_number = text.contains(|c: char| c.is_ascii_digit())
        && (is_month || ["", "e", "t", "tz", "am", "pm"].contains(&letters.as_str()));
    let is_formula = text.trim_start().starts_with(['=', '+', '-', '@', '\'', '#'])
        || text.starts_with(char::is_control);
    let mark = if is_formula || is_number || ["true", "false"].contains(&letters.as_str()) {
        "'"
    } else {
        ""
    };
    format!("\"{mark}{}\"", text.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_stays_text_in_a_spreadsheet() {
        for text in [
            "=1+1",
            " +SUM(A1)",
            "-a",
            "@a",
            "\ta",
            "'a",
            "007",
            "1.10",
            "1e5",
            "2030-01-31",
            "MARCH1",
            "True",
        ] {
            assert_eq!(cell(text), format!("\"'{text}\""));
        }
        for text in ["order-7", "3f2a9c", "Zoë", "a,b;c\nd", ""] {
            assert_eq!(cell(text), format!("\"{text}\""));
        }
        assert_eq!(cell("a\",=1"), "\"a\"\",=1\"");
    }
}
