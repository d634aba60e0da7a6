//! What an operator sees of the last night: the lost runs of a schedule, the failures of a day, and the handlers.

use harness::TestServer;
use harness::actions::{fail, failure};
use harness::wait::until;
use serde_json::{Value, json};

use super::compensation::{handler_of, with_rule};
use super::repairs::{answer, page};
use super::{greeter, line, request, rest};

const GAPS: &str = r#"durahub_schedules_with_gaps{hub="default"}"#;
const SKIPPED: &str = r#"durahub_schedule_runs_omitted_total{hub="default",reason="skipped"}"#;

/// Waits until the banner about `payouts` and the gauge are both there, or both gone.
async fn await_warning(server: &TestServer, is_expected: bool) {
    until(format!("the warning is there: {is_expected}"), async || {
        let has_banner = page(server, "limits").await.contains("Schedule payouts has");
        has_banner == is_expected && server.metric(GAPS).await == f64::from(is_expected)
    })
    .await;
}

/// Returns the target of the first link after `before` in a page.
fn link_after(html: &str, before: &str) -> String {
    let (_, after) = html.split_once(before).unwrap_or_else(|| panic!("no {before} in {html}"));
    let (_, target) = after.split_once("href=\"").unwrap();
    target.split_once('"').unwrap().0.replace("&amp;", "&")
}

/// Returns the ids in the list to which a link leads, in the order of the alphabet.
async fn listed_ids(server: &TestServer, link: &str) -> Vec<String> {
    let (_, query) = link.split_once('?').unwrap();
    let list = rest(server, &format!("/orchestrations?{query}")).await;
    let items = list["items"].as_array().unwrap().iter();
    let mut ids: Vec<_> = items.map(|it| it["instanceId"].as_str().unwrap().to_owned()).collect();
    ids.sort_unstable();
    ids
}

async fn overview(server: &TestServer, query: &str) -> String {
    server.http_get(&format!("/hubs/default{query}")).await.unwrap().1
}

#[tokio::test]
async fn skipped_runs_show_until_a_run_has_started_and_a_day_has_passed() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let _worker = greeter(&server);
    line(&server, "schedule create payouts --every 4h --first 2h --start Await --overlap skip")
        .await
        .code(0);
    line(&server, "time advance 12h").await.code(0);
    await_warning(&server, true).await;
    until("both times are counted", async || server.metric(SKIPPED).await == 2.0).await;
    server.wait_for_log("a schedule has skipped or missed runs").await;

    let schedule = rest(&server, "/server-schedules/payouts").await;
    let (gap, run) = (&schedule["gap"], &schedule["runs"][0]["instanceId"]);
    assert_eq!(json!([gap["skipped"], gap["missed"], gap["isOpen"]]), json!([2, 0, true]));
    assert_eq!(&gap["blockingInstanceId"], run);
    assert_eq!(&line(&server, "schedule get payouts --output json").await.json()["gap"], gap);
    assert!(line(&server, "schedule list").await.out.contains("active, skipped 2 runs"));
    let list = page(&server, "schedules").await;
    assert!(list.contains("active, skipped 2 runs"), "{list}");
    assert_eq!(link_after(&list, "had not ended."), "/hubs/default/schedules/payouts");
    let own_page = page(&server, "schedules/payouts").await;
    assert!(link_after(&own_page, "id=\"gap\"").ends_with(run.as_str().unwrap()), "{own_page}");

    line(&server, "schedule update payouts --overlap allow").await.code(0);
    line(&server, "time advance 20h").await.code(0);
    assert_eq!(rest(&server, "/server-schedules/payouts").await["gap"]["isOpen"], false);
    await_warning(&server, true).await;
    line(&server, "time advance 4h").await.code(0);
    await_warning(&server, false).await;
    assert_eq!(rest(&server, "/server-schedules").await["items"][0]["gap"], Value::Null);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_new_leader_keeps_the_warning_and_a_pause_ends_it() {
    let mut server = TestServer::start().await;
    line(&server, "schedule create payouts --every 1h --start Await --overlap skip").await.code(0);
    // Without a worker, this run never ends.
    line(&server, "schedule trigger payouts").await.code(0);
    until("the schedule skips a time", async || {
        let schedule = rest(&server, "/server-schedules/payouts").await;
        let has_gap = schedule["gap"].is_object();
        // On a busy machine, the first time can pass before the change arrives.
        if !has_gap && schedule["nextTimes"][0] != schedule["settings"]["firstAt"] {
            line(&server, "schedule update payouts --first 1s").await.code(0);
        }
        has_gap
    })
    .await;

    server.restart().await;
    await_warning(&server, true).await;
    line(&server, "schedule pause payouts").await.code(0);
    await_warning(&server, false).await;
}

#[tokio::test]
async fn many_schedules_with_gaps_share_a_banner_and_short_gaps_get_none() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let _worker = greeter(&server);
    for name in ["a", "b", "c", "d", "e"] {
        let create =
            format!("schedule create {name} --every 4h --first 2h --start Await --overlap skip");
        line(&server, &create).await.code(0);
    }
    // This one starts seven minutes before the end, and skips its second time.
    line(&server, "schedule create a-poll --every 5m --first 473m --start Await --overlap skip")
        .await
        .code(0);
    line(&server, "time advance 8h").await.code(0);
    let poll = rest(&server, "/server-schedules/a-poll").await;
    assert_eq!(json!([poll["skipped"], poll["gap"]]), json!([1, null]));

    until("the gauge counts five", async || server.metric(GAPS).await == 5.0).await;
    let html = page(&server, "limits").await;
    assert_eq!(html.matches("<span>Schedule ").count(), 3, "{html}");
    assert!(html.contains("2 more schedules have skipped or missed runs."), "{html}");
}

#[tokio::test]
async fn the_overview_of_a_day_tells_errors_of_one_type_apart_by_their_messages() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let (client, mut worker) = server.client_and_worker().await;
    for (id, message, later) in [
        ("old", "the bank refuses seller-1", "23h"),
        ("a", "the bank refuses seller-2", "1s"),
        ("b", "the bank refuses seller-300", "1s"),
        ("c", "no such account", "2h"),
    ] {
        client.start(id, "Payout", "").await;
        answer(&mut worker, id, vec![fail(1, failure("*errors.errorString", message))]).await;
        line(&server, &format!("time advance {later}")).await.code(0);
    }
    assert!(overview(&server, "").await.contains("No instance has failed in the last hour."));

    let day = overview(&server, "?range=24h").await;
    assert!(day.contains("Failed in the last 24 hours"), "{day}");
    assert_eq!(listed_ids(&server, &link_after(&day, "<b>3</b></td>")).await, ["a", "b", "c"]);
    for (count, text, ids) in
        [(2, "the bank refuses seller-300", "a b"), (1, "no such account", "c")]
    {
        let link = link_after(&day, &format!(">{count}</td><td class=\"wrap\""));
        assert!(day.contains(&format!("{link}\">{text}</a>")), "{day}");
        assert_eq!(listed_ids(&server, &link).await.join(" "), ids);
    }
    assert_eq!(
        rest(&server, "/failures?since=24h").await["groups"][0]["messages"],
        json!([
            { "text": "the bank refuses seller-300", "count": 2 },
            { "text": "no such account", "count": 1 },
        ])
    );
}

#[tokio::test]
async fn the_default_list_shows_a_failed_handler_only_in_the_row_of_its_instance() {
    let server = with_rule("--undoes").await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    answer(&mut worker, "a", vec![fail(1, failure("KeyError", "tax"))]).await;
    let handler = handler_of(&server, "a").await;
    answer(&mut worker, &handler, vec![fail(1, failure("ConnectionError", "down"))]).await;
    client.wait("a").await;

    let roots = link_after(&page(&server, "orchestrations").await, "aria-label=\"Views\"");
    assert!(page(&server, "limits").await.contains(&format!("href=\"{roots}\" data-go")));
    assert_eq!(listed_ids(&server, &roots).await, ["a"]);
    assert_eq!(listed_ids(&server, "?q=root:yes").await, ["a", handler.as_str()]);
    assert_eq!(listed_ids(&server, "?q=handler:yes").await, [handler.as_str()]);

    let list = async || server.http_get(&roots).await.unwrap().1;
    let link = format!("/orchestrations/{handler}\">Handler failed</a>");
    assert!(list().await.contains(&link));
    line(&server, "instance waive a").await.code(0);
    until("the row no longer warns", async || !list().await.contains(&link)).await;

    let job = json!({ "action": "purge", "q": "root:yes handler:no", "dryRun": true });
    let (_, _, body) = request(&server, "POST", "/api/v1/hubs/default/jobs", job.to_string()).await;
    assert_eq!(serde_json::from_str::<Value>(&body).unwrap()["affected"], 1, "{body}");
}
