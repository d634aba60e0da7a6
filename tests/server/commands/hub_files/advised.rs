//! `hub init`, and the settings `hold_on` and `keep_generations` in a file.

use std::process::Command;

use harness::wait::output;
use harness::{TestServer, binary, project};

use super::{export, hub, line};

fn advised_file(arguments: &[&str]) -> String {
    let printed = output(Command::new(binary()).args(["hub", "init"]).args(arguments).env_clear());
    assert!(printed.status.success(), "{printed:?}");
    String::from_utf8(printed.stdout).unwrap()
}

#[tokio::test]
async fn the_advised_file_applies_also_with_the_settings_in_its_comments() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let file = advised_file(&["shop"]);
    assert_eq!(hub(&server, "apply", &file).await.code(0).err, "");
    let exported = export(&server, "shop").await;
    // An export has the names in lower case.
    assert_eq!(exported.parse::<toml::Table>().unwrap(), file.to_lowercase().parse().unwrap());

    let is_setting = |text: &&str| text.starts_with('[') || text.split(' ').nth(1) == Some("=");
    let lines = file.lines().filter(|it| !it.starts_with("hold_on"));
    let lines = lines.map(|it| it.strip_prefix("# ").filter(is_setting).unwrap_or(it));
    hub(&server, "apply", Vec::from_iter(lines).join("\n")).await.code(0);
    let exported = export(&server, "shop").await;
    for setting in ["ArgumentNullException", "once = true", "undoes = true"] {
        assert!(exported.contains(setting), "{exported}");
    }
}

#[test]
fn the_files_of_the_examples_and_the_demo_extend_the_advised_one() {
    let advised: toml::Table = advised_file(&[]).parse().unwrap();
    let examples = ["python", "typescript", "csharp", "java", "go", "shop", "chat", "agents"];
    let read = |path: String| std::fs::read_to_string(project(&path)).unwrap();
    let mut files = Vec::from(examples.map(|it| read(format!("examples/{it}/hub.toml"))));
    let demo = read("src/commands/demo/shop.rs".into());
    files.push(demo.split("r#\"").nth(1).unwrap().split("\"#").next().unwrap().to_owned());
    for file in files {
        let table: toml::Table = file.parse().unwrap();
        for (key, value) in advised.iter().filter(|(key, _)| *key != "task_hub") {
            assert!(table.get(key).is_some_and(|own| has_keys_of(own, value)), "{key} in {file}");
        }
    }
}

fn has_keys_of(own: &toml::Value, advised: &toml::Value) -> bool {
    let mut keys = advised.as_table().into_iter().flatten();
    keys.all(|(key, value)| own.get(key).is_some_and(|it| has_keys_of(it, value)))
}

#[tokio::test]
async fn the_two_settings_take_what_people_write_and_refuse_what_would_not_work() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let file = |lines: &str| format!("task_hub = \"default\"\n{lines}\n");
    for (written, exported) in [
        (r#"hold_on = "bugs, MissingRate""#, r#"hold_on = ["bugs", "MissingRate"]"#),
        (r#"holdOn = [" Shop.MissingRate "]"#, r#"hold_on = ["Shop.MissingRate"]"#),
        (r#"keep_generations = "20""#, "keep_generations = 20"),
        ("hold_on = []\nkeep_generations = 0", ""),
    ] {
        hub(&server, "apply", file(written)).await.code(0);
        assert_eq!(export(&server, "default").await.trim(), file(exported).trim());
    }
    for (written, remedy) in [
        (r#"hold_on = ["*"]"#, "is no name of a type"),
        ("keep_generations = 21", "from 0 to 20"),
        ("keep_generations = -1", "from 0 to 20"),
        ("keep_generations = true", "from 0 to 20"),
    ] {
        hub(&server, "apply", file(written)).await.code(2).says("line 2: ").says(remedy);
    }
    let both = "hub set default --hold-on bugs --on-nondeterminism fail";
    line(&server, both).await.code(0).says("on-nondeterminism has no effect");
}
