//! The command line of one version with the node of another one, as during a rolling upgrade.

use std::path::{Path, PathBuf};
use std::process::Command;

use harness::server::{ServerOptions, previous_binary};
use harness::wait::output;
use harness::{TestServer, binary};

/// Returns the output of a command, or its error.
fn run(program: &Path, server: &TestServer, line: &str) -> Result<String, String> {
    let mut command = Command::new(program);
    command.args(line.split(' ')).current_dir(server.data_dir().parent().unwrap());
    let ended =
        output(command.env("DURAHUB_ENDPOINT", format!("http://{}", server.addresses.grpc)));
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if ended.status.success() { Ok(text(ended.stdout)) } else { Err(text(ended.stderr)) }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn commands_of_an_upgrade_work_with_the_previous_version_in_both_directions() {
    let (new, old) = (PathBuf::from(binary()), previous_binary());
    for (program, node) in [(&new, &old), (&old, &new)] {
        let options = ServerOptions { program: Some(node.clone()), ..Default::default() };
        let server = TestServer::start_with(options).await;
        let file = "task_hub = \"orders\"\n[activities.charge]\nconcurrent = 5\n";
        std::fs::write(server.data_dir().with_file_name("orders.toml"), file).unwrap();

        for line in [
            "hub apply orders.toml",
            "hub diff orders.toml",
            "cluster status",
            "cluster drain 1",
            "cluster drain 1 --undo",
            "backup --to backups",
        ] {
            run(program, &server, line).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
        assert!(run(node, &server, "hub export orders").unwrap().contains("concurrent = 5"));

        for line in ["instance list", "hub list", "schedule list", "job list"] {
            let error = run(program, &server, line).expect_err(line);
            assert!(error.contains("version"), "{line}: {error}");
        }
    }
}
