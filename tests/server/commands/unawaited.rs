//! Activities that are still open when their orchestration completes.

use harness::actions::{complete, continue_as_new, fail, failure, schedule_task, start_child};
use harness::wait::until;
use harness::{TestServer, Worker};

use super::cancels::{QUIET, order};
use super::repairs::{answer, page};
use super::{line, rest};

async fn leave_mail(server: &TestServer, worker: &mut Worker, id: &str) {
    order(server, worker, id, &["mail"]).await;
    server.client().raise(id, "go", "").await;
    answer(worker, id, vec![complete(2, "")]).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_new_task_hub_runs_them_and_each_drop_is_counted_and_shown() {
    let mut server = TestServer::start().await;
    let (_, mut worker) = server.client_and_worker().await;
    line(&server, "hub limit default --activity mail --pause").await.code(0);
    for id in ["kept", "cancel", "terminate"] {
        leave_mail(&server, &mut worker, id).await;
    }
    assert!(line(&server, "instance get kept").await.out.contains("still wait or run"));
    line(&server, "hub set default --unawaited-activities drop").await.code(0);
    leave_mail(&server, &mut worker, "setting").await;
    for action in ["cancel", "terminate"] {
        line(&server, &format!("instance {action} {action}")).await.code(0);
    }
    for id in ["setting", "cancel", "terminate"] {
        assert!(line(&server, &format!("instance steps {id}")).await.out.contains("dropped"));
        assert!(page(&server, &format!("orchestrations/{id}")).await.contains("1 dropped"));
    }
    assert_eq!(rest(&server, "/orchestrations/kept/steps").await["items"][0]["isDropped"], false);
    let dropped = r#"durahub_unawaited_activities_dropped_total{hub="default"}"#;
    until("the metric has all drops", async || server.metric(dropped).await == 3.0).await;

    server.kill9();
    server.restart().await;
    let (_, mut worker) = server.client_and_worker().await;
    line(&server, "hub limit default --activity mail --resume").await.code(0);
    worker.next_activity().await;
    worker.expect_nothing(QUIET).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn after_each_kind_of_end_an_operator_sees_and_controls_them() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let (client, mut worker) = server.client_and_worker().await;
    let ends =
        [complete(2, ""), fail(2, failure("KeyError", "")), continue_as_new(2, "", Vec::new())];
    for (id, end) in ["completed", "failed", "loop"].into_iter().zip(ends) {
        line(&server, "hub limit default --activity mail --pause").await.code(0);
        client.start(id, "Order", "").await;
        answer(&mut worker, id, vec![schedule_task(1, "mail", ""), end]).await;
        if id == "loop" {
            answer(&mut worker, id, Vec::new()).await;
        }
        let status = client.status(id).await;
        line(&server, "hub limit default --activity mail --resume").await.code(0);
        worker.next_activity().await;
        let steps = async || line(&server, &format!("instance steps {id}")).await.out;
        assert!(steps().await.contains("open, not awaited"), "{id}");
        assert!(page(&server, &format!("orchestrations/{id}?step=0")).await.contains("Change…"));

        line(&server, &format!("instance step {id} mail resend")).await.code(0);
        worker.next_activity().await;
        line(&server, &format!("instance step {id} mail fail")).await.code(0);
        assert!(!steps().await.contains("open"), "{id}");
        assert_eq!(client.status(id).await, status);
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_recursive_termination_and_a_job_for_ended_instances_drop_them() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let (client, mut worker) = server.client_and_worker().await;
    line(&server, "hub limit default --activity mail --pause").await.code(0);
    client.start("trip", "Trip", "").await;
    answer(&mut worker, "trip", vec![start_child(1, "child", "Child", "")]).await;
    let last_turn = vec![schedule_task(1, "mail", ""), fail(2, failure("KeyError", ""))];
    answer(&mut worker, "child", last_turn).await;
    answer(&mut worker, "trip", vec![complete(2, "")]).await;
    leave_mail(&server, &mut worker, "job").await;

    line(&server, "instance terminate trip --recursive").await.code(0);
    let is_dropped = async || line(&server, "instance steps child").await.out.contains("dropped");
    until("the child drops its mail", is_dropped).await;
    line(&server, "job create terminate name:Order --yes").await.code(9);
    line(&server, "job create terminate status:completed --yes").await.code(0);
    assert_eq!(rest(&server, "/jobs/1").await["changed"], 1);
    line(&server, "hub limit default --activity mail --resume").await.code(0);
    worker.expect_nothing(QUIET).await;
}
