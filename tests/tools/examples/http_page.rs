//! The examples of `docs/http.md`, `docs/progress.md` and `docs/chat.md`. The commands run as shown,
//! except for the ports, and print what the page says.

use std::path::Path;
use std::process::{Command, Stdio};

use harness::TestServer;
use harness::wait::{output_time, until};

use super::python;
use crate::sdks::PROGRAM_LIMIT;

const PAGE: &str = concat!(
    include_str!("../../../docs/http.md"),
    include_str!("../../../docs/progress.md"),
    include_str!("../../../docs/chat.md"),
);

fn blocks(language: &str) -> Vec<&'static str> {
    let blocks = PAGE.split("```").skip(1).step_by(2);
    blocks.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

/// Returns the process of the app, and its address.
pub(super) async fn start_app(
    module: &str,
    server: &TestServer,
) -> (tokio::process::Child, String) {
    assert!(PAGE.contains(&format!("`python -m {module}`")));
    let file = harness::project(&format!("{}/hub.toml", module.replace('.', "/")));
    let mut apply = Command::new(harness::binary());
    apply.args(["hub", "apply"]).arg(file).arg(format!("--endpoint={}", server.addresses.grpc));
    assert!(harness::wait::output(&mut apply).status.success());
    let address = harness::ports::free();
    let mut command = tokio::process::Command::from(python(module));
    command.env("GRPC_URL", format!("http://{}", server.addresses.grpc));
    command.env("REST_URL", format!("http://{}", server.addresses.http));
    command.env("PORT", address.port().to_string());
    let app = command.stdout(Stdio::null()).kill_on_drop(true).spawn().unwrap();
    let listens = || async move { tokio::net::TcpStream::connect(address).await.is_ok() };
    until("the app listens", listens).await;
    (app, address.to_string())
}

#[tokio::test]
async fn the_commands_print_what_the_page_says() {
    let server = TestServer::start().await;
    let (grpc, http) = (server.addresses.grpc.to_string(), server.addresses.http.to_string());
    let (_shop, shop) = start_app("examples.shop", &server).await;
    let (_chat, chat) = start_app("examples.chat", &server).await;

    let program = harness::binary();
    let directory = Path::new(&program).parent().unwrap();
    let path = format!("{}:{}", directory.display(), std::env::var("PATH").unwrap());
    let (commands, outputs) = (blocks("sh"), blocks("text"));
    assert_eq!((commands.len(), outputs.len()), (4, 4));
    for (command, expected) in commands.into_iter().zip(outputs) {
        let command = command.replace("localhost:8082", &http);
        let command = command.replace("localhost:8000", &shop).replace("localhost:8001", &chat);
        let mut shell = Command::new("sh");
        shell.env("PATH", &path).env("no_proxy", "*").env("DURAHUB_ENDPOINT", &grpc);
        let output = output_time(PROGRAM_LIMIT, shell.args(["-ec", &command])).unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), expected.trim(), "{output:?}");
    }
}
