//! `durahub hub rule` changes single options of the file.

use durahub_proto::wire::OrchestrationStatus::{Running, Terminated};
use harness::TestServer;
use serde_json::json;

use super::super::cancels::QUIET;
use super::super::repairs::answer;
use super::{CommandOutput, SHOP, at_terminal, export, hub, line, read, shop};

async fn rule(server: &TestServer, words: &str) -> CommandOutput {
    line(server, &format!("hub rule shop {words}")).await
}

#[tokio::test]
async fn a_rule_changes_only_its_options_and_keeps_a_pause() {
    let server = shop().await;
    read(&server, "hub limit --activity charge --pause").await;

    let changed = rule(&server, "--activity Charge --concurrent 8 --retry-for 1h").await.code(0);
    assert_eq!(
        changed.out,
        "~ activities.charge.concurrent = 8 (was 5)\n+ activities.charge.retry_for = \"1h\"\n"
    );
    changed.says("the activity charge is paused").says("no recent work has the name charge");
    rule(&server, "--activity charge").await.code(0).says("the activity charge is paused");
    rule(&server, "--orchestration order --on-cancel undo_v2 --undoes").await.code(0);
    let expected = SHOP.replace("= 5", "= 8").replace("\"2m\"\n", "\"2m\"\nretry_for = \"1h\"\n");
    assert_eq!(export(&server, "shop").await, expected.replace("undo_order", "undo_v2"));
    assert_eq!(read(&server, "hub limit").await["limits"][0]["isPaused"], true);

    let again = rule(&server, "--activity charge --concurrent 8").await.code(0);
    assert_eq!(again.out, "task hub shop already has this rule\n");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn never_exempts_a_name_and_default_removes_its_value() {
    let server = TestServer::start_with_args(&["--ephemeral", "--task-hubs=shop"]).await;
    let cases = [
        ("activity", "activities", "timeout", "5m", json!("never")),
        ("activity", "activities", "retry-for", "1d", json!("never")),
        ("orchestration", "orchestrations", "deadline", "3d", json!("never")),
        ("orchestration", "orchestrations", "once", "yes", json!(false)),
        ("orchestration", "orchestrations", "on-cancel", "undo", json!("off")),
        ("orchestration", "orchestrations", "on-failure", "undo", json!("off")),
        ("entity", "entities", "idle", "30d", json!("off")),
    ];
    for (kind, table, flag, value, in_file) in cases {
        let option = flag.replace('-', "_");
        let set = async |name: &str, value: &str| {
            let undoes = if value == "undo" { " --undoes=no" } else { "" };
            rule(&server, &format!("--{kind} {name} --{flag} {value} --yes{undoes}")).await
        };
        set("*", value).await.code(0);
        set("odd", "never").await.code(0);
        assert_eq!(read(&server, "hub export").await[table]["odd"], json!({ &option: in_file }));
        let listed = read(&server, &format!("hub rule --{kind} odd")).await;
        let own = json!({ "kind": kind, "name": "odd", "perTag": null, "option": option, "value": "never" });
        assert_eq!(listed["rules"][0], own);

        set("odd", "off").await.code(2).says("off is ambiguous; write default to remove");
        set("odd", "Default")
            .await
            .code(0)
            .says(&format!("* has --{flag} {value}, which applies now"));
        assert_eq!(read(&server, "hub export").await[table].get("odd"), None);
    }
}

#[tokio::test]
async fn running_instances_obey_the_rules() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let (client, mut worker) = server.client_and_worker().await;
    for words in [
        "* --deadline 1h",
        "exempt --deadline never",
        "back --deadline never",
        "back --deadline default",
    ] {
        line(&server, &format!("hub rule default --orchestration {words}")).await.code(0);
    }
    for name in ["exempt", "back"] {
        client.start(name, name, "").await;
        answer(&mut worker, name, Vec::new()).await;
    }
    server.advance_time("2h");
    client.wait_status("back", Terminated).await;
    worker.expect_nothing(QUIET).await;
    assert_eq!(client.status("exempt").await, Running);
}

#[tokio::test]
async fn the_list_of_a_name_begins_with_its_most_specific_rule() {
    let server = shop().await;
    for words in ["* --timeout 1h", "cha* --per-tag tenant --concurrent 1", "mail --timeout 5s"] {
        rule(&server, &format!("--activity {words}")).await.code(0);
    }
    let rows = |output: CommandOutput| -> Vec<String> {
        let text = output.code(0).out;
        text.lines().skip(1).map(|it| Vec::from_iter(it.split_whitespace()).join(" ")).collect()
    };
    assert_eq!(
        rows(rule(&server, "--activity charge").await),
        [
            "activity charge concurrent 5",
            "activity charge timeout 2m",
            "activity cha* concurrent 1 for each tenant",
            "activity * timeout 1h",
        ]
    );
    let all = rows(line(&server, "hub rule shop").await);
    assert_eq!(all.len(), 8, "{all:?}");
    assert!(all.contains(&"orchestration order undoes yes".to_owned()), "{all:?}");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_new_handler_must_say_whether_it_is_a_compensation() {
    let server = shop().await;
    let order = async |words: &str| rule(&server, &format!("--orchestration order {words}")).await;
    let undoes =
        async || read(&server, "hub export").await["orchestrations"]["order"]["undoes"].take();
    for words in ["--on-failure tell_staff", "--on-cancel tell_staff"] {
        order(words)
            .await
            .code(2)
            .says("--undoes: is missing; add --undoes if the handlers of order");
    }
    assert_eq!(export(&server, "shop").await, SHOP);
    order("--on-failure tell_staff --undoes=on_cancel").await.code(0);
    assert_eq!(undoes().await, "on_cancel");
    order("--undoes").await.code(0);
    assert_eq!(undoes().await, true);
    order("--on-failure tell_boss --undoes=no").await.code(0);
    assert_eq!(undoes().await, "on_cancel");
    for removal in ["never", "default"] {
        order(&format!("--on-failure {removal} --undoes=no")).await.code(0);
        assert_eq!(undoes().await, true, "the refund beside a removed handler keeps its mark");
    }
    order("--undoes=no").await.code(0);
    assert_eq!(undoes().await, false);

    // A handler that replaces a removed compensation does not get its mark.
    order("--undoes").await.code(0);
    order("--on-cancel default").await.code(0);
    order("--on-cancel tell_staff").await.code(2).says("--undoes: is missing");
    assert_eq!(undoes().await, json!(null));
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_name_does_not_silently_lose_or_keep_the_compensation_of_a_pattern() {
    let server = shop().await;
    let set = async |words: &str| rule(&server, &format!("--orchestration {words}")).await;
    set("t* --on-cancel undo --undoes").await.code(0);
    set("trip --undoes=no").await.code(2).says("--undoes: belongs to the handlers of t*");
    set("trip --on-cancel undo_trip").await.code(2).says("--undoes: is missing");
    set("trip --on-cancel tell_staff --undoes=no").await.code(0);
    let rules = read(&server, "hub rule --orchestration trip").await["rules"].take();
    let marks = rules.as_array().unwrap().iter().filter(|it| it["option"] == "undoes");
    let marks: Vec<_> = marks.map(|it| [&it["name"], &it["value"]]).collect();
    assert_eq!(marks, [["trip", "no"], ["t*", "yes"]]);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn two_commands_can_change_the_handlers_of_a_name_at_once() {
    let server = shop().await;
    for round in 0..10 {
        let words = ["cancel", "failure"]
            .map(|it| format!("--orchestration a --on-{it} h{round} --undoes=no"));
        let (first, second) = tokio::join!(rule(&server, &words[0]), rule(&server, &words[1]));
        first.code(0);
        second.code(0);
        let expected = json!({ "on_cancel": format!("h{round}"), "on_failure": format!("h{round}"), "undoes": false });
        assert_eq!(read(&server, "hub export").await["orchestrations"]["a"], expected);
    }
}

#[tokio::test]
async fn a_mistake_names_its_flag_and_changes_nothing() {
    let server = shop().await;
    for (words, error) in [
        (
            "--orchestration order --timeout 1h",
            "--timeout: orchestrations have no such option; did you mean --deadline?",
        ),
        ("--entity chat --once yes", "--once: entities have no such option; use --concurrent, "),
        (
            "--activity charge --concurrent 9 --timeout 30d",
            "--timeout: is out of range; use one second to seven days",
        ),
        (
            "--activity charge --timeout soon",
            "--timeout: write a duration such as 2m, or default, or never",
        ),
        (
            "--activity charge --concurrent never",
            "--concurrent: never does not apply to this option",
        ),
        ("--activity charge --concurrent 0", "use `durahub hub limit --pause`"),
        ("--activity mail --grace 1m", "--grace: has no effect without a limit"),
        (
            "--activity charge --per-tag tenant --timeout 1m",
            "--timeout: is the same for all values of a tag",
        ),
        ("--orchestration other --undoes", "--undoes: there is no handler to mark"),
        (
            "--orchestration order --on-cancel a,b",
            "--on-cancel: write never, default, or the name of one",
        ),
        ("--entity @chat@1 --batch 1", "name: has the key of an entity"),
        ("--activity= --timeout 1m", "name: is empty"),
    ] {
        rule(&server, words).await.code(2).says(error);
    }
    assert_eq!(export(&server, "shop").await, SHOP);
    line(&server, "hub rule nowhere --activity a --timeout 1m").await.code(3);
}

#[tokio::test]
#[cfg_attr(windows, ignore = "needs a Unix terminal")]
async fn a_shorter_idle_time_needs_consent() {
    let server = shop().await;
    read(&server, "entity signal @chat@1 add").await;
    let words = "hub rule shop --entity @Chat@ --idle 1d";
    line(&server, words).await.code(2).says("idle entities named chat are deleted after 1d");
    at_terminal(&server, words, "n").await.code(2);
    assert_eq!(export(&server, "shop").await, SHOP);
    let changed = at_terminal(&server, words, "y").await.code(0);
    assert_eq!(changed.out, "+ entities.chat.idle = \"1d\"\n");
    rule(&server, "--entity chat --idle 2d").await.code(0);
}

#[tokio::test]
async fn a_file_warns_that_never_is_the_name_of_a_handler() {
    let server = shop().await;
    let file = SHOP.replace("\"undo_order\"\nundoes = true", "\"never\"\nundoes = false");
    hub(&server, "apply", file).await.code(0).says("for no handler, write off");
}
