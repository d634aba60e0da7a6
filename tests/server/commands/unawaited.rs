//! Activities that are still open when their orchestration completes.

use harness::actions::complete;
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
