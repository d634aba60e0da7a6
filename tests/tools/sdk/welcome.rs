//! The workers on the dashboard of an empty task hub. `dashboard/questions.test.mjs` runs those in Python and JavaScript.

use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};

use harness::TestServer;
use harness::wait::until_time;

use crate::sdks::{PROGRAM_LIMIT, Sdk};

/// `go run` and `dotnet run` start the worker as a further process.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        let _ = Command::new("sh").args(["-c", &format!("kill -9 -{}", self.0.id())]).status();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_worker_runs_the_first_orchestration() {
    for (sdk, language, file) in [
        (Sdk::dotnet(), "C%23", "worker.cs"),
        (Sdk::java(), "Java", "Worker.java"),
        (Sdk::go(), "Go", "worker.go"),
    ] {
        sdk.install();
        let server = TestServer::start_with_args(&["--task-hubs=default,shop"]).await;
        let (_, page) = server.http_get(&format!("/hubs/shop?language={language}")).await.unwrap();
        let program = page.rsplit_once("<pre>").unwrap().1.split_once("</pre>").unwrap().0;
        let escapes = [("&quot;", "\""), ("&lt;", "<"), ("&gt;", ">"), ("&amp;", "&")];
        let program =
            escapes.iter().fold(program.to_owned(), |text, (from, to)| text.replace(from, to));
        let directory = tempfile::tempdir_in(sdk.home()).unwrap();
        let file = directory.path().join(file);
        std::fs::write(&file, program).unwrap();
        let _worker =
            ProcessGroup(sdk.command(&file).env("no_proxy", "*").process_group(0).spawn().unwrap());

        let client = server.client_in("shop");
        client.start("first", "greet", r#""Tokyo""#).await;
        until_time(PROGRAM_LIMIT, format!("the worker in {language} answers"), async || {
            client.get("first").await.unwrap().completed_timestamp.is_some()
        })
        .await;
        assert_eq!(client.output("first").await, r#""Hello, Tokyo!""#);
    }
}
