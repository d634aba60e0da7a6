//! The command line, the REST API and the dashboard offer the same operations, with the same rules.

use std::collections::BTreeSet;

use durahub_proto::wire::OrchestrationStatus::{Running, Suspended};
use harness::TestServer;
use serde_json::Value;

use super::{command, finish, greeter, line, request, rest};
use crate::public_interface::HELP_TEXTS;

/// Each row is one operation: its command with a necessary flag, its operations in the REST API, and its page below
/// `/hubs/default`. A cell that begins with `-` says why the surface lacks the operation.
pub(super) const OPERATIONS: &str = "
hub list                     | list_hubs get_hub get_caller       | /../../hubs
hub create                   | create_hub                         | /create-hub
hub delete                   | delete_hub                         | /delete-hub
hub set                      | set_settings                       | /settings
hub apply                    | apply_file                         | - a file belongs to a deploy
hub diff                     | apply_file                         | - a file belongs to a deploy
hub export                   | export_file                        | - a file belongs to a deploy
hub init                     | - a file belongs to a deploy       | - a file belongs to a deploy
hub schema                   | - a file belongs to a deploy       | - a file belongs to a deploy
hub health                   | get_health                         | /health
hub health --only            | get_health                         | /health/activity?name=pay
hub freeze                   | set_settings get_work              | /settings
hub unfreeze                 | set_settings                       | /settings
hub retention                | set_retention preview_settings     | /retention
hub rule                     | list_rules change_rule             | /limits
hub rule --timeout           | put_limit                          | /limit-set
hub rule --on-cancel         | set_settings                       | /handler
hub limit                    | list_limits                        | /limits
hub resend                   | resend_activities                  | /resend?name=pay
hub limit --pause            | pause_limit                        | /limit-pause
hub limit --resume           | resume_limit                       | /limit-resume?name=a
hub rule --concurrent        | delete_limit                       | /limit-lift?name=a
instance list                | list_orchestrations                | /orchestrations
instance list --count        | count_orchestrations               | /orchestrations
instance list --group-by     | get_failures                       | ?
instance list --all          | export_orchestrations              | /export?format=csv
instance list --parent       | list_children                      | /orchestrations?q=parent:a
instance start               | start_orchestration                | /start
instance start --id          | start_orchestration_with_id        | /start
instance get                 | get_orchestration get_payload      | /orchestrations/a
instance get                 | explain_retention get_held_turn    | /orchestrations/a
instance wait                | list_waiting_reasons               | /orchestrations/a
instance history             | list_history_events                | /orchestrations/a?tab=events
instance steps               | list_steps get_step                | /orchestrations/a?tab=history
instance executions          | list_executions                    | /orchestrations/a
instance raise               | raise_event                        | /raise?id=a
instance suspend             | suspend_orchestration              | /suspend?id=a
instance resume              | resume_orchestration               | /resume?id=a
instance cancel              | cancel_orchestration               | /cancel?id=a
instance terminate           | terminate_orchestration            | /terminate?id=a
instance restart             | restart_orchestration              | /restart?id=a
instance repair              | repair_orchestration               | /repair?id=a
instance repair --dry-run    | plan_repair                        | /repair?id=a
instance rewind              | rewind_orchestration               | /rewind?id=a
instance reset               | reset_orchestration                | /reset?id=a
instance reset --dry-run     | preview_repair                     | /reset?id=a&to=0
instance waive               | waive_handler                      | /waive?id=a
instance step                | control_step                       | /step?id=a&step=0
instance purge               | purge_orchestration                | /purge?id=a
entity delete                | purge_entity                       | /purge-entity?id=@e@1
entity delete                | purge_entity                       | /delete-entity?id=@e@1
job list                     | list_jobs                          | /jobs
job get                      | get_job                            | /jobs/1
job create --dry-run         | create_job                         | /create-job?do=purge
job pause                    | pause_job                          | /pause-job?job=1
job resume                   | resume_job                         | /resume-job?job=1
job stop                     | stop_job                           | /stop-job?job=1
entity list                  | list_entities                      | /entities
entity get                   | get_entity                         | /entities/@e@1
entity locks                 | list_locks                         | /entities?locked=1
entity signal                | signal_entity                      | /signal
entity call                  | call_entity get_entity_answer      | /call?id=@e@1
schedule list                | list_server_schedules              | /schedules
schedule get                 | get_server_schedule                | /schedules/s
schedule create              | put_server_schedule                | /schedule-create
schedule update              | put_server_schedule                | /schedule-update?schedule=s
schedule pause               | pause_server_schedule              | /schedule-pause?schedule=s
schedule resume              | resume_server_schedule             | /schedule-resume?schedule=s
schedule trigger             | trigger_server_schedule            | /schedule-trigger?schedule=s
schedule backfill            | backfill_server_schedule           | /schedule-backfill?schedule=s
schedule delete              | delete_server_schedule             | /schedule-delete?schedule=s
entity list --prefix         | list_schedules                     | /schedules
entity signal                | pause_schedule                     | /pause-schedule?id=s
entity signal                | resume_schedule                    | /resume-schedule?id=s
entity signal                | delete_schedule                    | /delete-schedule?id=s
worker list                  | list_workers list_unclaimed_names  | /workers
- only a banner needs them   | list_refused_names                 | /workers
- the data of charts         | get_series                         | ?table=1
cluster status               | get_cluster                        | /../../cluster
cluster drain                | drain_node                         | /drain?node=1
cluster drain --undo         | undrain_node                       | /undrain?node=1
cluster transfer-leader      | transfer_leader                    | /lead?node=1&partition=1
cluster add-node             | - needs a process on a machine     | - the same
cluster remove-node          | - needs a process on a machine     | - the same
cluster check-scale-in       | - needs a process on a machine     | - the same
cluster recover              | - for a cluster without a quorum   | - the same
cluster new-id               | - changes local files              | - the same
cluster compact              | - reports until the nodes end      | - the same
time advance                 | advance_time                       | - only for tests
";

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn every_operation_is_on_every_surface_or_has_a_reason() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![harness::actions::schedule_task(1, "pay", "")]).await;
    for setup in [
        "hub limit default --activity a --pause",
        "entity signal @e@1 add",
        "schedule create s --cron @yearly --start A",
        "job create raise id:a --event e --yes --no-wait",
    ] {
        line(&server, setup).await.code(0);
    }
    let groups = ["hub", "instance", "job", "entity", "schedule", "worker", "cluster", "time"];
    let is_in_group =
        |command: &str| command.split_once(' ').is_some_and(|(group, _)| groups.contains(&group));
    let helps: Vec<_> =
        HELP_TEXTS.iter().filter(|(command, _)| is_in_group(command)).cloned().collect();
    let (mut commands, mut operations) = (BTreeSet::new(), BTreeSet::new());
    for row in OPERATIONS.trim().lines() {
        let cells = row.split('|').map(|cell| Some(cell.trim()).filter(|it| !it.starts_with('-')));
        let [command, rest, page] = cells.collect::<Vec<_>>().try_into().unwrap();
        if let Some(command) = command {
            let (name, flag) = command.split_once(" --").unwrap_or((command, "help"));
            assert!(
                helps.iter().any(|(it, help)| it == name && help.contains(&format!("--{flag}"))),
                "{row}"
            );
            commands.insert(name);
        }
        operations.extend(rest.unwrap_or_default().split_whitespace());
        if let Some(page) = page {
            let path = format!("/hubs/default{page}").replace("/hubs/default/../..", "");
            assert_eq!(request(&server, "GET", &path, "").await.0, 200, "{row}");
        }
    }
    assert_eq!(commands, helps.iter().map(|(name, _)| name.as_str()).collect());
    let document: Value =
        serde_json::from_str(&request(&server, "GET", "/api/openapi.json", "").await.2).unwrap();
    let documented = document["paths"]
        .as_object()
        .unwrap()
        .values()
        .flat_map(|it| it.as_object().unwrap().values());
    assert_eq!(operations, documented.map(|it| it["operationId"].as_str().unwrap()).collect());
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn all_surfaces_give_the_same_reason_why_nothing_has_changed() {
    let server = TestServer::start().await;
    let (client, _worker) = (server.client(), greeter(&server));
    client.wait(&client.start("ended", "Greet", "1").await).await;
    for id in ["running", "suspended"] {
        client.wait_status(&client.start(id, "Await", "").await, Running).await;
    }
    client.suspend("suspended").await;
    client.wait_status("suspended", Suspended).await;
    for (action, id, reason, rest_status, idempotent_code) in [
        ("suspend", "suspended", "is already suspended", 204, 0),
        ("suspend", "ended", "has already ended with status Completed", 204, 9),
        ("resume", "running", "is not suspended", 204, 0),
        ("resume", "ended", "has already ended with status Completed", 204, 9),
        ("terminate", "ended", "has already ended with status Completed", 204, 0),
        ("raise", "ended", "has already ended with status Completed", 409, 9),
        ("purge", "running", "has the status Running and must end first", 409, 9),
    ] {
        let text = format!("instance {id} {reason}");
        let command =
            format!("instance {action} {id}{}", if action == "raise" { " Go" } else { "" });
        line(&server, &command).await.code(9).says(&text);
        line(&server, &format!("{command} --idempotent")).await.code(idempotent_code);
        let (method, path) = match action {
            "raise" => ("POST", "/events/Go".to_owned()),
            "purge" => ("DELETE", String::new()),
            _ => ("POST", format!("/{action}")),
        };
        let (status, warning, body) = request(
            &server,
            method,
            &format!("/api/v1/hubs/default/orchestrations/{id}{path}"),
            "",
        )
        .await;
        assert!(
            status == rest_status && (warning + &body).contains(&text),
            "{action} {id}: {status} {body}"
        );
        let (status, _, page) =
            request(&server, "POST", &format!("/hubs/default/{action}?id={id}"), "event=Go").await;
        assert!(status == 409 && page.contains(&text), "{action} {id}: {status}");
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_provisioning_script_can_run_twice_but_a_different_state_is_still_an_error() {
    let server = TestServer::start().await;
    let idempotent = async |line: &str| {
        finish(
            command(&server, &line.split(' ').collect::<Vec<_>>()).env("DURAHUB_IDEMPOTENT", "Yes"),
        )
        .await
    };
    for (command, plain_code) in [
        ("hub create shop", 9),
        ("hub delete shop --yes", 9),
        ("hub limit default --activity a --resume", 9),
        ("instance start A --id a --input 1", 4),
        ("instance purge nobody", 3),
        ("schedule create s --cron @midnight --start A", 4),
        ("schedule delete other", 3),
    ] {
        for _ in 0..2 {
            assert!(
                idempotent(&format!("{command} --output json")).await.code(0).json().is_object(),
                "{command}"
            );
        }
        line(&server, command).await.code(plain_code);
    }
    idempotent("instance start A --id a --input 2").await.code(4);
    idempotent("schedule create s --cron @hourly --start A").await.code(4);
    idempotent("schedule delete s --task-hub missing").await.code(3);
    assert_eq!(rest(&server, "/orchestrations/a").await["input"], "1");
}
