//! Input as people type or save it. The tests in `src/base/input/` have the tables of all forms; these tests check that the
//! flags, variables, files and requests use those readers.

use std::process::Stdio;

use harness::TestServer;
use serde_json::json;

use super::{CommandOutput, at_terminal, command, finish, greeter, line, request, rest, run};

fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

async fn with_variable(server: &TestServer, variable: &str, line: &str) -> CommandOutput {
    let (name, value) = variable.split_once('=').unwrap();
    finish(command(server, &line.split(' ').collect::<Vec<_>>()).env(name, value)).await
}

/// Runs `durahub config check --changed` in a directory with these files.
async fn check_config(files: &[(&str, Vec<u8>)], arguments: &str) -> CommandOutput {
    let directory = tempfile::tempdir().unwrap();
    files
        .iter()
        .for_each(|(name, content)| std::fs::write(directory.path().join(name), content).unwrap());
    let mut check = tokio::process::Command::new(harness::binary());
    check.args(["config", "check", "--changed"]).args(arguments.split_whitespace());
    finish(check.env_clear().current_dir(&directory).stdin(Stdio::null())).await
}

#[tokio::test]
async fn a_misspelt_task_hub_never_selects_the_default_one() {
    let server = TestServer::start().await;
    let (client, _worker) = (server.client(), greeter(&server));
    client.output(&client.start("kept", "Greet", "1").await).await;
    line(&server, "hub create shop").await.code(0);
    let purge =
        format!("instance purge --all --endpoint Endpoint=http://{}", server.addresses.grpc);
    line(&server, &format!("{purge};TaskHubName=shop")).await.code(2).says("did you mean TaskHub?");
    line(&server, &format!("{purge}/hubs/shop")).await.code(2).says("has a path");
    with_variable(&server, "DURAHUB_TASKHUB=shop", &purge)
        .await
        .code(2)
        .says("did you mean DURAHUB_TASK_HUB?");
    let both =
        with_variable(&server, "DURAHUB_TASK_HUB=shop", &format!("{purge};TaskHub=default")).await;
    both.code(0).says("DURAHUB_TASK_HUB=shop overrides TaskHub=default").says("task hub: shop\n");
    line(&server, "instance list --task-hub SHOP").await.code(3).says("Did you mean shop?");
    for variable in [
        "DURAHUB_TASK_HUB=",
        "DURAHUB_TOKEN_FILE=",
        "DURAHUB_IDEMPOTENT= ",
        "DURAHUB_TASK_HUBS=shop",
    ] {
        assert_eq!(with_variable(&server, variable, "instance get kept").await.code(0).err, "");
    }
    let https = format!("instance list --endpoint https://{}", server.addresses.grpc);
    line(&server, &https).await.code(5).says("the port has no TLS");

    // The dashboard shows the mistakes of programs, but not those of a person at a terminal.
    server
        .client_in("shopp")
        .rpc()
        .get_instance(durahub_proto::wire::GetInstanceRequest::default())
        .await
        .unwrap_err();
    let page = request(&server, "GET", "/hubs/default", "").await.2;
    assert!(
        page.contains("task hub shopp, which does not exist") && !page.contains("SHOP"),
        "{page}"
    );
}

#[tokio::test]
#[cfg_attr(any(windows, not(feature = "slow-tests")), ignore = "slow, and needs a Unix terminal")]
async fn a_person_at_a_terminal_is_asked_before_a_deletion() {
    let server = TestServer::start().await;
    let (client, _worker) = (server.client(), greeter(&server));
    for (id, name) in [("a", "Greet"), ("b", "Greet"), ("c", "Break")] {
        client.wait(&client.start(id, name, "1").await).await;
    }
    client.start("open", "Await", "").await;
    let count = async || rest(&server, "/count").await["count"].as_u64().unwrap();
    let are_old = async || rest(&server, "/count?q=ended:..-1s").await["count"] == 3;
    harness::wait::until("the instances are a second old", are_old).await;
    for (command, question) in [
        ("instance purge --all", "The purge deletes 3 instances of task hub default."),
        ("instance purge --status failed,running", "The purge deletes 1 instance of"),
        ("hub retention default --completed 1s", "The new retention deletes 2 instances of"),
        (
            "hub set default --keep-failed 1s --keep-completed 1h",
            "The new retention deletes 1 instance of",
        ),
    ] {
        at_terminal(&server, command, "").await.code(2).says(question);
    }
    assert_eq!(
        (count().await, &rest(&server, "").await["hub"]["retention"]["completed"]["milliseconds"]),
        (4, &json!(0))
    );
    let form =
        request(&server, "POST", "/hubs/default/settings", "preview=1&keep-completed=1s").await.2;
    assert!(form.contains("The shorter retention purges 2 instances at once."), "{form}");

    for words in [
        "hub retention default --completed 1M",
        "hub rule default --entity a --idle 1M",
        "hub rule default --activity a --retry-for 1M",
        "instance start A --at 1M",
        "schedule create s --start A --every 1M",
    ] {
        line(&server, words).await.code(2).says("write mo or m");
    }
    assert!(
        line(&server, "hub retention default --failed 90d").await.code(0).out.contains(" 90d ")
    );
    line(&server, "instance purge --created-to 2020-01-31")
        .await
        .code(0)
        .says("to purge this day too");
    at_terminal(&server, "instance purge --status failed", "y").await.code(0);
    assert_eq!(count().await, 3);
    at_terminal(&server, "instance purge --all --yes", "").await.code(0);
    assert_eq!(count().await, 1);
}

#[tokio::test]
async fn files_from_windows_give_the_same_result_as_clean_ones() {
    let (directory, order) = (tempfile::tempdir().unwrap(), "{\"name\": \"Zoë\"}");
    let file = |name: &str, content: Vec<u8>| {
        std::fs::write(directory.path().join(name), content).unwrap();
        directory.path().join(name).to_str().unwrap().to_owned()
    };
    let (token, sha256) = durahub_base::auth::new_token().unwrap();
    let entry = format!(
        "[[token]]\r\nname = 'a'\r\nsha256 = '{sha256}'\r\ngrants = ['Admin@*']\r\nexpires = 2130-01-31T00:00:00+01:00"
    );
    let secured = TestServer::start_with_args(&[
        "--auth-mode=Token",
        "--auth-tokens-file",
        &file("tokens", utf16(&entry)),
    ])
    .await;
    run(&secured, &["hub", "list", "--token", &format!("Bearer {token}")]).await.code(0);
    run(
        &secured,
        &["hub", "list", "--token-file", &file("token", format!("\u{feff}{token}\r\n").into())],
    )
    .await
    .code(0);

    let server = TestServer::start().await;
    let encodings =
        |text: &str| [("bom", format!("\u{feff}{text}").into_bytes()), ("utf16", utf16(text))];
    for (id, content) in encodings(order) {
        let started = run(
            &server,
            &["instance", "start", "A", "--id", id, "--input-file", &file(id, content)],
        )
        .await;
        assert_eq!(started.code(0).err, "task hub: default\n");
        assert_eq!(rest(&server, &format!("/orchestrations/{id}")).await["input"], order);
    }
    let start = "/api/v1/hubs/default/orchestrations";
    for (_, body) in encodings(r#"{"name": "A", "replace": ["Failed"]}"#) {
        assert_eq!(request(&server, "POST", start, body).await.0, 201);
    }
    let comma =
        run(&server, &["instance", "start", "A", "--input-file", &file("comma", b"[1,]".into())])
            .await;
    comma.code(2).says("comma is not JSON (expected value at line 1 column 4)");
    run(&server, &["instance", "start", "A", "--input-file", &file("latin", b"\"\xeb\"".into())])
        .await
        .code(1)
        .says("save it as UTF-8");
    let (status, warning, _) =
        request(&server, "POST", start, r#"{"name": "A", "input": "Ann"}"#).await;
    assert!(status == 201 && warning.starts_with("input is not JSON"), "{warning}");
    let (status, warning, _) =
        request(&server, "POST", start, r#"{"name": "A", "input": {"n": 17}}"#).await;
    assert_eq!((status, warning.as_str()), (201, ""));
}

#[tokio::test]
async fn settings_have_ordinary_forms_and_authentication_is_never_off_by_accident() {
    let toml = "log_format = 'JSON'\ngrpc_addr = 'localhost:9'\n[retention]\nfailed = 'P90D'\ncompleted = '1 Month'\nterminated = 'OFF'";
    let files = [("durahub.toml", utf16(toml)), ("tokens", Vec::new())];
    let printed = check_config(&files, "durahub.toml --max-message-bytes 0.25Gi").await.code(0).out;
    for part in [
        "log_format = \"json\"",
        "127.0.0.1:9",
        "failed = \"90d\"",
        "256MiB",
        "completed = \"30d 10h 33m 36s\"",
    ] {
        assert!(printed.contains(part), "{part} is missing in {printed}");
    }
    assert!(
        check_config(&files, "").await.code(0).out.contains("# Not used: the file durahub.toml")
    );
    check_config(&[("a", b"[retention]\nfailed = '1M'".into())], "a")
        .await
        .code(1)
        .says("write mo or m");
    check_config(&files, "--max-message-bytes 2GG").await.code(1).says("a size such as 512MiB");
    check_config(&[("a", br#"data_dir = "C:\temp\new""#.into())], "a")
        .await
        .code(1)
        .says("single quotes");
    check_config(&[("t", b"\n\nname".into())], "--auth-mode token --auth-tokens-file t")
        .await
        .code(1)
        .says("line 3 ");

    for setting in ["--auth-tokens-file tokens", "--auth-grants a=admin@*", "--auth-jwt-issuer a"] {
        check_config(&files, setting)
            .await
            .code(1)
            .says("auth.mode = \"\" (not set, together with auth.");
        let open = check_config(&files, &format!("{setting} --auth-mode None")).await.code(0).out;
        assert!(
            open.contains("# Warning: auth.mode is none, so all callers may do everything"),
            "{open}"
        );
    }
    let server =
        TestServer::start_with_args(&["--auth-mode=none", "--auth-grants=a=admin@*"]).await;
    server.wait_for_log("these settings have no effect: auth.grants").await;
}

#[tokio::test]
async fn schedules_and_start_times_have_ordinary_forms_and_warn_about_surprises() {
    let server = TestServer::start().await;
    let create = async |name, option, value| {
        run(&server, &["schedule", "create", name, "--start=A", "--overlap=Wait", option, value])
            .await
            .code(0)
    };
    create("azure", "--cron", "CRON_TZ=Europe/Berlin 0 30 9 * * Monday").await;
    let settings = &rest(&server, "/server-schedules/azure").await["settings"];
    assert_eq!(
        [&settings["cron"][0], &settings["zone"], &settings["overlap"]],
        ["30 9 * * mon", "Europe/Berlin", "wait"]
    );
    create("months", "--every", "5mo").await.says("a month counts as 30.44 days");
    create("ninety", "--cron", "*/90 * * * *").await.says("runs at minute 0 of each hour");
    let put = request(
        &server,
        "PUT",
        "/api/v1/hubs/default/server-schedules/a",
        r#"{"orchestration": "A", "cron": ["*/90 * * * *"]}"#,
    );
    assert!(put.await.1.contains("runs at minute 0 of each hour"));

    run(&server, &["instance", "start", "A", "--id=flag", "--at", "2130-01-31 08:00"])
        .await
        .code(0);
    let form = "name=A+&instance=form+&at=2130-01-31+08:00:00+UTC&tags=k+%3D+v&payload=1+";
    assert_eq!(request(&server, "POST", "/hubs/default/start", form).await.0, 302);
    let [flag, form] =
        [rest(&server, "/orchestrations/flag").await, rest(&server, "/orchestrations/form").await];
    assert_eq!([&flag["scheduledStartAt"], &form["scheduledStartAt"]], ["2130-01-31T08:00:00Z"; 2]);
    assert_eq!([&form["name"], &form["tags"]["k"], &form["input"]], ["A", "v", "1 "]);
}

#[tokio::test]
async fn an_error_does_not_repeat_a_very_long_id() {
    let (server, long) = (TestServer::start().await, "x".repeat(6000));
    for command in [format!("instance restart {long}"), format!("instance get a --task-hub {long}")]
    {
        let error = line(&server, &command).await.code(3).err;
        assert!(error.len() < 1200, "{} bytes: {error:.200}", error.len());
    }
    let raise =
        durahub_proto::wire::RaiseEventRequest { instance_id: long, name: "e".into(), input: None };
    assert!(server.client().rpc().raise_event(raise).await.unwrap_err().message().len() < 1200);
}

#[tokio::test]
async fn no_log_line_and_no_output_passes_control_characters() {
    let name = "\u{1b}[31mred\u{7}\nfake\u{9b}\u{202e}";
    let has_control = |text: &str| {
        text.contains(['\u{1b}', '\u{7}', '\u{9b}', '\u{202e}']) || text.contains("\nfake")
    };
    let directory = tempfile::tempdir().unwrap();
    for format in ["text", "json"] {
        let (log, port) = (directory.path().join(format), harness::ports::free());
        let mut server = tokio::process::Command::new(harness::binary());
        server.args([
            "--ephemeral",
            "--http-addr=127.0.0.1:0",
            "--peer-addr=127.0.0.1:0",
            "--audit-file=-",
        ]);
        let file = std::fs::File::create(&log).unwrap();
        server.args([format!("--grpc-addr={port}"), format!("--log-format={format}")]);
        let _server = server
            .stdout(file.try_clone().unwrap())
            .stderr(file)
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let set = async || {
            let mut set = tokio::process::Command::new(harness::binary());
            set.args(["hub", "limit", "default", "--activity", name, "--pause", "--output=json"]);
            Some(finish(set.arg(format!("--endpoint={port}"))).await).filter(|it| it.code == 0)
        };
        let printed = harness::wait::until("the limit is set", set).await;
        assert!(
            !has_control(&printed.out) && printed.json()["limits"][0]["name"] == name,
            "{printed:?}"
        );
        let read = async || {
            std::fs::read_to_string(&log).ok().filter(|it| it.matches("31mred").count() >= 2)
        };
        let lines = harness::wait::until("the log and the audit log have the name", read).await;
        assert!(!has_control(&lines), "{lines:?}");
    }
}

#[tokio::test]
async fn mistakes_in_paths_of_windows_get_a_remedy() {
    let (server, directory) = (TestServer::start().await, tempfile::tempdir().unwrap());
    let file = directory.path().join("durahub.toml");
    std::fs::write(&file, r#"data_dir = "C:\Users\me""#).unwrap();
    run(&server, &["config", "check", "--config", file.to_str().unwrap()])
        .await
        .code(1)
        .says("into single quotes");
    if cfg!(windows) {
        for (path, problem) in
            [("my data\"", "contains a quotation mark"), (r"~\data", "has not replaced ~")]
        {
            run(&server, &["config", "check", "--data-dir", path]).await.code(1).says(problem);
            run(&server, &["backup", "--to", path]).await.code(2).says(problem);
        }
    }
}
