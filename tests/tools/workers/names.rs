//! Workers that know only some of the names in their task hub.

use harness::nodes::CLUSTER_LIMIT;
use harness::rest::Request;
use harness::wait::{output_time, until_time};
use harness::{Program, TestServer, WorkerOptions, actions};

use super::cluster_with;
use super::faults::Worker;
use super::processes::Workers;
use crate::sdk::readme::{code_block, save_program};
use crate::sdks::{PROGRAM_LIMIT, Sdk};

cases! {
    typescript_completes_orders_with_go_and_java: three_services();
    refusal_of_python: refusal(Worker::Python, "use_work_item_filters()");
    refusal_of_javascript: refusal(Worker::JavaScript, "workItemFilters");
    refusal_of_java: refusal(Worker::Java, "each Java worker state its names");
    refusal_of_go: refusal(Worker::Go, "each Go worker state its names");
    refusal_of_dotnet: refusal(Worker::Dotnet, "UseWorkItemFilters()");
}

/// Runs the programs of the manual, each at another node.
async fn three_services() {
    let cluster = cluster_with(&[]).await;
    let mut workers = Workers::new("", None);
    for (node, sdk, language, file) in [
        (1, Sdk::go(), "go", "payments.go"),
        (2, Sdk::java(), "java", "Shipping.java"),
        (3, Sdk::javascript(), "typescript", "orders.mts"),
    ] {
        sdk.install();
        let directory = tempfile::tempdir_in(sdk.home()).unwrap();
        let mut file = directory.path().join(file);
        save_program(&code_block("docs/services.md", language), &cluster.grpc(node), &file);
        if language == "typescript" {
            let mut tsc = sdk.command(sdk.home().join("node_modules/typescript/bin/tsc"));
            tsc.args(["--strict", "--skipLibCheck", "--module", "nodenext"]).arg(&file);
            let compiled = output_time(PROGRAM_LIMIT, &mut tsc).unwrap();
            assert!(compiled.status.success(), "{compiled:?}");
            file.set_extension("mjs");
        }
        workers.spawn(sdk.command(file)).await;
    }
    let client = cluster.client(1);
    for number in 0..100 {
        client.start(&number.to_string(), "order", &format!("\"book {number}\"")).await;
    }
    for number in 0..100 {
        let expected = format!(r#"["charged book {number}","shipped book {number}"]"#);
        assert_eq!(client.output_of_long_run(&number.to_string()).await, expected);
    }
}

/// The worker gets an orchestration and an activity that it does not know.
async fn refusal(worker: Worker, remedy: &str) {
    let server = TestServer::start().await;
    let client = server.client();
    let caller = Program::new()
        .orchestrator("caller", |_| vec![actions::schedule_task(1, "strange_step", "")])
        .run(&client, WorkerOptions::default().serving(&["caller"], &[]));
    client.start("a", "caller", "").await;
    client.wait_started("a").await;
    drop(caller);
    client.start("b", "strange_flow", "").await;

    let (mut workers, mut command) = (Workers::new("", None), worker.command());
    command.arg(server.addresses.grpc.to_string()).env("SIGNALS", server.data_dir());
    workers.spawn(command).await;
    let has_both = async || {
        let refused =
            Request::get("/refused").send(server.addresses.http).await.body["items"].to_string();
        refused.contains("strange_step") && refused.contains("strange_flow")
    };
    until_time(CLUSTER_LIMIT, "both names count as refused", has_both).await;
    client.wait("b").await;
    for (path, text) in [("workers", remedy), ("orchestrations/b", "does not know the")] {
        let (_, page) = server.http_get(&format!("/hubs/default/{path}")).await.unwrap();
        assert!(page.contains(text), "{page}");
    }
}
