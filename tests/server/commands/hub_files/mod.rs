//! The file of a task hub: `hub apply`, `diff` and `export`, and `serve --apply`.

mod advised;
mod mistakes;
mod random;
mod rules;
mod start;

use harness::TestServer;
use serde_json::{Value, json};

use super::{CommandOutput, at_terminal, command, finish, line, run};

const SHOP: &str = r#"task_hub = "shop"
on_nondeterminism = "hold"

[retention]
completed = "30d"

[orchestrations.order]
deadline = "3d"
on_cancel = "undo_order"
undoes = true

[activities.charge]
concurrent = 5
timeout = "2m"

[schedules.nightly]
cron = "0 3 * * *"
start = "report"
overlap = "wait"
"#;

fn save(text: impl AsRef<[u8]>) -> tempfile::TempPath {
    let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
    std::fs::write(&path, text).unwrap();
    path
}

/// Runs a command such as `apply --yes` with a file.
async fn hub(server: &TestServer, words: &str, text: impl AsRef<[u8]>) -> CommandOutput {
    let file = save(text);
    finish(command(server, &["hub"]).args(words.split(' ')).arg(file.as_os_str())).await
}

async fn export(server: &TestServer, name: &str) -> String {
    run(server, &["hub", "export", name]).await.code(0).out
}

async fn read(server: &TestServer, words: &str) -> Value {
    line(server, &format!("{words} --task-hub shop --output json")).await.code(0).json()
}

async fn shop() -> TestServer {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    assert_eq!(hub(&server, "apply", SHOP).await.code(0).err, "");
    server
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_file_says_the_same_as_the_commands() {
    let server = TestServer::start().await;
    let file = r#"
        unawaited_activities = "drop"
        retention = { failed = "off", terminated = "P1D" }
        orchestrations."Import-*" = { per_tag = "tenant", concurrent = 1, deadline = "never", on_cancel = "Undo", on_failure = "tell", undoes = "on_cancel" }
        activities.mail = [{ per-second = 0.5, lease = "2 min" }, { perTag = "to", concurrent = "2", grace = "1m" }]
        entities.chat = { batch = 1, idle = "30d" }

        [schedules.Poll]
        cron = ["@daily", "0 0 3 * * *"]
        every = "10m"
        zone = "W. Europe Standard Time"
        start = "fetch"
        input = { days = 1 }
        version_name = "1.10"
        tags = { team = "a" }
        overlap = "Wait"
        catch_up = "2h"
        jitter = "30s"
        first = 2100-01-31T09:00:00+01:00
        last = "2101-01-01 00:00 UTC"
    "#;
    for words in [
        "create",
        "set --unawaited-activities drop",
        "retention --failed off --terminated 1d",
        "rule --entity chat --idle 30d",
        "rule --orchestration import-* --per-tag tenant --concurrent 1",
        "rule --orchestration import-* --deadline never",
        "rule --orchestration import-* --on-cancel Undo --undoes",
        "rule --orchestration import-* --on-failure tell --undoes=no",
        "rule --activity mail --per-second 0.5 --lease 2m",
        "rule --activity mail --per-tag to --concurrent 2 --grace 1m",
        "rule --entity chat --batch 1",
    ] {
        read(&server, &format!("hub {words}")).await;
    }
    let create = "schedule create Poll --task-hub shop --cron @daily --every 10m --zone Europe/Berlin --start fetch \
        --input {\"days\":1} --version-name 1.10 --tag team=a --overlap wait --catch-up 2h --jitter 30s \
        --first 2100-01-31T08:00:00Z --last 2101-01-01T00:00:00Z";
    finish(command(&server, &[]).args(create.split(' ')).args(["--cron", "0 3 * * *"]))
        .await
        .code(0);
    hub(&server, "diff --prune --task-hub shop", file).await.code(0);

    let applied = hub(&server, "apply --task-hub copy", file).await.code(0);
    assert!(!(applied.out + &server.log()).contains("days"), "an input is a payload");
    assert_eq!(
        export(&server, "copy").await.replace("copy", "shop"),
        export(&server, "shop").await
    );
}

#[tokio::test]
async fn an_omitted_option_returns_to_its_default_but_an_omitted_entry_stays() {
    let server = shop().await;
    assert_eq!(export(&server, "shop").await, SHOP);
    read(&server, "schedule create of-app --every 1d --start poll").await;
    let changed = SHOP
        .replace("timeout = \"2m\"\n", "per_second = 2\n")
        .replace("0 3", "0 4")
        .replace("undoes = true", "undoes = false");
    let changes = r#"~ orchestrations.order.undoes = false (was true)
+ activities.charge.per_second = 2
- activities.charge.timeout = "2m"
~ schedules.nightly.cron = "0 4 * * *" (was "0 3 * * *")
? schedules.of-app is not in the file; only --prune removes it
"#;
    let diff = hub(&server, "diff", &changed).await;
    assert_eq!((diff.code, diff.err.as_str()), (10, ""));
    assert_eq!(diff.out, format!("{changes}task hub shop differs from the file\n"));
    assert_eq!(
        hub(&server, "apply", &changed).await.code(0).out,
        format!("{changes}task hub shop now matches the file\n")
    );
    hub(&server, "diff", &changed).await.code(0);
    assert_eq!(hub(&server, "diff --prune", &changed).await.code, 10);
    hub(&server, "apply --prune", &changed).await.code(0);
    assert_eq!(export(&server, "shop").await, changed);
}

#[tokio::test]
async fn an_unchanged_file_writes_nothing() {
    let server = shop().await;
    let writes = || {
        ["schedule stored", "a limit of the task hub changed", "settings of the task hub changed"]
            .map(|it| server.log_lines(it).len())
    };
    let respelt = SHOP
        .replace("\"3d\"", "\"72h\"")
        .replace("charge", "Charge")
        .replace("30d", "P30D")
        .replace("0 3", "0 0 3");
    assert_eq!(
        hub(&server, "apply --prune", respelt).await.code(0).out,
        "task hub shop already matches the file\n"
    );
    read(&server, "schedule pause nightly").await;
    server.wait_for_log("schedule paused").await;
    assert_eq!(writes(), [1, 2, 1]);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn pauses_and_a_freeze_stay() {
    let server = shop().await;
    for words in [
        "hub limit --activity charge --pause",
        "hub limit --activity ship --pause",
        "schedule pause nightly",
        "hub freeze",
    ] {
        read(&server, words).await;
    }
    hub(&server, "diff --prune", SHOP).await.code(0);
    let changed = SHOP.replace("= 5", "= 8").replace("hold", "fail");
    let with_schedule = changed.replace("0 3", "0 4");
    hub(&server, "apply", &with_schedule).await.code(4).says("frozen");
    assert_eq!(export(&server, "shop").await, SHOP);

    let pauses = async || {
        let limits = read(&server, "hub limit").await["limits"].take();
        json!([0, 1].map(|index| [&limits[index]["isPaused"], &limits[index]["resumesWith"]]))
    };
    hub(&server, "apply --prune", changed).await.code(0);
    assert_eq!(pauses().await, json!([[true, 8], [true, null]]));
    assert_eq!(read(&server, "hub set").await["settings"]["frozen"]["value"], "yes");
    read(&server, "hub unfreeze").await;
    hub(&server, "apply", with_schedule).await.code(0);
    assert_eq!(read(&server, "schedule get nightly").await["state"], "paused");
    hub(&server, "apply --prune", "task_hub = 'shop'").await.code(0).says("nightly was paused");
    assert_eq!(pauses().await, json!([[true, null], [true, null]]));
}

#[tokio::test]
#[cfg_attr(any(windows, not(feature = "slow-tests")), ignore = "slow, and needs a Unix terminal")]
async fn a_shorter_retention_needs_consent() {
    let server = shop().await;
    read(&server, "instance start order").await;
    let shorter = SHOP.replace("30d", "1d").replace("= 5", "= 8");
    hub(&server, "apply", &shorter)
        .await
        .code(2)
        .says("completed instances are deleted after 1d")
        .says("--yes");
    let file = save(&shorter);
    let apply = format!("hub apply {}", file.display());
    at_terminal(&server, &apply, "n").await.code(2);
    assert_eq!(export(&server, "shop").await, SHOP);
    at_terminal(&server, &apply, "y").await.code(0);
    hub(&server, "apply", SHOP).await.code(0);
    hub(&server, "apply --yes", &shorter).await.code(0);

    for (name, usage, code) in [
        ("a", "hub set", 0),
        ("b", "instance start order", 2),
        ("c", "entity signal @cart@1 add", 2),
    ] {
        run(&server, &["hub", "create", name]).await.code(0);
        line(&server, &format!("{usage} --task-hub {name}")).await.code(0);
        hub(&server, &format!("apply --task-hub {name}"), SHOP).await.code(code);
    }
}

#[tokio::test]
async fn the_environment_names_a_task_hub_only_where_that_is_safe() {
    let server = shop().await;
    let in_shop = async |words: &[&str]| {
        finish(command(&server, words).env("DURAHUB_TASK_HUB", "shop")).await
    };
    assert!(in_shop(&["hub", "rule"]).await.code(0).out.contains("undo_order"));
    assert!(!in_shop(&["hub", "rule", "default"]).await.code(0).out.contains("undo_order"));
    in_shop(&["hub", "delete", "--yes"]).await.code(2);
    in_shop(&["hub", "create", "--recreate", "--yes"]).await.code(2);
    let other = save("task_hub = 'live'");
    in_shop(&["hub", "apply", other.to_str().unwrap()])
        .await
        .code(2)
        .says("choose one with --task-hub");
    line(&server, "hub retention --completed 1s").await.code(2).says("--task-hub");
    line(&server, "hub freeze default --task-hub shop").await.code(2);
    assert_eq!(read(&server, "hub list").await["taskHubs"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn the_files_of_the_manual_are_valid() {
    let server = TestServer::start().await;
    let page = std::fs::read_to_string(harness::project("docs/hub-file.md")).unwrap();
    let files: Vec<_> = page.split("```").filter_map(|it| it.strip_prefix("toml\n")).collect();
    assert!(!files.is_empty());
    for file in files {
        hub(&server, "apply --yes --task-hub shop", file).await.code(0);
    }
    let schema = line(&server, "hub schema").await.code(0).json();
    for table in schema["definitions"].as_object().unwrap().values() {
        for option in table["properties"].as_object().unwrap().keys() {
            assert!(page.contains(&format!("`{option}`")), "the manual lacks {option}");
        }
    }
}
