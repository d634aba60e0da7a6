//! Applies random files to one task hub, between pauses and interrupted applies.
//!
//! `TEST_SEEDS=0..500 cargo test --test server hub_files::random` applies more files.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use durahub_proto::own;
use durahub_proto::own::task_hub_file_service_client::TaskHubFileServiceClient;
use fastrand::Rng;
use harness::TestServer;
use serde_json::{Value, json};

use super::{command, export, finish, hub, read};

const NAMES: [&str; 6] = ["charge", "*", "import-*", "shop.order", "prüfen", "it's\"odd\""];

/// Keeps about half of the options, each with one of its values.
fn some_of(random: &mut Rng, options: &Value) -> Value {
    let options = half_of(random, options.as_object().unwrap());
    options
        .map(|(key, values)| (key, random.choice(values.as_array().unwrap()).unwrap().clone()))
        .collect()
}

fn half_of<T>(random: &mut Rng, items: impl IntoIterator<Item = T>) -> std::vec::IntoIter<T> {
    Vec::from_iter(items.into_iter().filter(|_| random.bool())).into_iter()
}

fn rule(random: &mut Rng, section: &str) -> Value {
    let (times, or_never) = (json!(["1s 500ms", "2m", "1d"]), json!(["3m", "7d", "never"]));
    let handlers = json!(["Undo", "tell staff", "off"]);
    let mut options = match section {
        "orchestrations" => {
            json!({ "deadline": or_never, "on_cancel": handlers, "on_failure": handlers })
        }
        "activities" => json!({ "timeout": or_never, "lease": times }),
        _ => json!({ "batch": [1, 100], "idle": ["30d", "1h", "off"] }),
    };
    options["concurrent"] = json!([1, 5, u32::MAX]);
    options["per_second"] = json!([0.00001, 0.1, 7]);
    let mut rule = some_of(random, &options);
    let named = ["on_cancel", "on_failure"]
        .into_iter()
        .filter(|it| rule.get(it).is_some_and(|it| it != "off"));
    match (&named.collect::<Vec<_>>()[..], random.usize(..4)) {
        (both @ [_, _], index @ 0..2) => rule["undoes"] = json!(both[index]),
        ([_, ..], choice) => rule["undoes"] = json!(choice == 2),
        _ => {}
    }
    let mut per_tag = some_of(random, &json!({ "grace": times, "per_second": [2.5] }));
    per_tag["per_tag"] = json!(random.choice(["tenant", "Region"]));
    per_tag["concurrent"] = json!(random.u8(1..4));
    match (rule == json!({}), section != "entities" && random.bool()) {
        (_, false) => rule,
        (true, true) => per_tag,
        (false, true) => json!([rule, per_tag]),
    }
}

fn schedule(random: &mut Rng) -> Value {
    let mut options = json!({
        "cron": ["0 3 * * *", ["0 4 * * mon", "*/5 * * * *"]],
        "zone": ["Europe/Berlin", "UTC"],
        "version_name": ["1.10", ""],
        "tags": [{ "a.b": "ü" }, { "team": "", "durahub.priority": "1" }],
        "catch_up": ["1h", "2d"],
        "jitter": ["30s"],
        "first": ["2100-01-31T08:00:00Z", "2100-01-31T08:00:00.5Z"],
        "last": ["2200-01-01T00:00:00Z"],
    });
    match random.bool() {
        true => options["input"] = json!(["{\"b\": 1.0,\r\n\"a\": \"'''\\\\\"}", "null"]),
        false => options["raw_input"] = json!(["plain\u{1b}", ""]),
    }
    let mut schedule = some_of(random, &options);
    schedule["overlap"] = json!(random.choice(["skip", "wait", "allow", "terminate"]));
    schedule["start"] = json!(random.choice(["Report", "poll"]));
    schedule["every"] = random.choice([json!("1d"), json!(["6h", "1h 30m"])]).unwrap();
    schedule
}

/// Each value has the form of an export, so the file itself is the expected result.
fn configuration(random: &mut Rng) -> Value {
    let mut file = some_of(
        random,
        &json!({ "on_nondeterminism": ["hold", "fail"], "unawaited_activities": ["drop"] }),
    );
    let times = json!(["30d", "1year", "off"]);
    file["task_hub"] = json!("shop");
    file["retention"] =
        some_of(random, &json!({ "completed": times, "failed": times, "terminated": times }));
    for section in ["orchestrations", "activities", "entities"] {
        let rules = half_of(random, NAMES).map(|name| (name, rule(random, section)));
        file[section] = rules.filter(|(_, rule)| *rule != json!({})).collect();
    }
    file["schedules"] = half_of(random, ["nightly", "Nightly", "v1.2"])
        .map(|name| (name, schedule(random)))
        .collect();
    file.as_object_mut().unwrap().retain(|_, table| *table != json!({}));
    file
}

async fn interrupt_apply(server: &TestServer, text: &str, after: Duration) {
    let mut request = tonic::Request::new(own::TaskHubFile {
        text: text.to_owned(),
        prunes: true,
        allows_deletion: true,
    });
    request.metadata_mut().insert("taskhub", "shop".parse().unwrap());
    let mut rpc = TaskHubFileServiceClient::new(server.client().channel());
    if let Ok(answer) = tokio::time::timeout(after, rpc.apply_file(request)).await {
        answer.unwrap();
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_task_hub_equals_its_last_file_and_keeps_its_pauses() {
    let (server, elsewhere) =
        (TestServer::start().await, TestServer::start_with_args(&["--ephemeral"]).await);
    read(&server, "hub create").await;
    let mut paused = BTreeSet::new();
    for seed in test_seeds::or(0..25) {
        let random = &mut Rng::with_seed(seed);
        let file = configuration(random);
        let text = toml::to_string(&file).unwrap();
        println!("file {seed}");

        let name = random.choice(NAMES).unwrap();
        let verb = if paused.remove(name) { "resume" } else { "pause" };
        paused.extend((verb == "pause").then_some(name));
        let toggle = format!("hub limit --activity {name} --{verb}");
        tokio::join!(
            read(&server, &toggle),
            interrupt_apply(&server, &text, Duration::from_millis(random.u64(..60)))
        );

        hub(&server, "apply --prune --yes", &text).await.code(0);
        hub(&server, "diff --prune", &text).await.code(0);
        assert_eq!(read(&server, "hub export").await, file);
        let limits = read(&server, "hub limit").await;
        let found = limits["limits"].as_array().unwrap().iter().filter(|it| it["isPaused"] == true);
        assert_eq!(found.map(|it| it["name"].as_str().unwrap()).collect::<BTreeSet<_>>(), paused);

        read(&elsewhere, "hub delete --yes --idempotent").await;
        hub(&elsewhere, "apply", export(&server, "shop").await).await.code(0);
        assert_eq!(read(&elsewhere, "hub export").await, file);
    }
}

/// Returns the flags that turn one table into another. `None` is a missing table.
fn flags_between(old: Option<&Value>, new: Option<&Value>) -> Vec<String> {
    let keys = [old, new].into_iter().flatten().flat_map(|it| it.as_object().unwrap().keys());
    let mut flags = Vec::new();
    for key in keys.collect::<BTreeSet<_>>() {
        let [before, after] = [old, new].map(|table| table.and_then(|it| it.get(key)));
        let value = match after {
            None => "default".to_owned(),
            Some(Value::String(text)) if text == "off" => "never".to_owned(),
            Some(Value::String(text)) => text.clone(),
            Some(other) => other.to_string(),
        };
        if before != after && key != "undoes" {
            flags.push(format!("--{}={value}", key.replace('_', "-")));
        }
    }
    // A new handler needs this flag even if its value stays.
    let is_handler = |key| new.and_then(|it| it.get(key)).is_some_and(|it| it != "off");
    if ["on_cancel", "on_failure"].into_iter().any(is_handler) {
        let undoes = new.and_then(|it| it.get("undoes")).unwrap_or(&json!(false)).to_string();
        flags.push(format!("--undoes={}", undoes.trim_matches('"')));
    }
    flags
}

/// Returns the tables of an entry by their tags, without the key `per_tag`.
fn tables(entry: &Value) -> BTreeMap<String, Value> {
    let all = entry.as_array().cloned().unwrap_or_else(|| vec![entry.clone()]);
    let mut by_tag = BTreeMap::new();
    for mut table in all.into_iter().filter(Value::is_object) {
        let tag = table.as_object_mut().unwrap().remove("per_tag").unwrap_or_default();
        by_tag.insert(tag.as_str().unwrap_or_default().to_owned(), table);
    }
    by_tag
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn rules_with_only_the_differing_options_reach_the_same_as_a_file() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let mut file = configuration(&mut Rng::with_seed(0));
    hub(&server, "apply", toml::to_string(&file).unwrap()).await.code(0);
    for seed in test_seeds::or(0..25) {
        println!("seed {seed}");
        let random = &mut Rng::with_seed(seed);
        let kinds = [
            ("orchestration", "orchestrations"),
            ("activity", "activities"),
            ("entity", "entities"),
        ];
        let (kind, section) = random.choice(kinds).unwrap();
        let name = random.choice(&NAMES[..3]).unwrap();
        let entry = rule(random, section);
        let (old, new) = (tables(&file[section][name]), tables(&entry));
        for tag in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
            let mut change =
                command(&server, &["hub", "rule", "shop", "--yes", &format!("--{kind}={name}")]);
            let flags = flags_between(old.get(tag), new.get(tag));
            if !flags.is_empty() {
                finish(change.arg(format!("--per-tag={tag}")).args(flags)).await.code(0);
            }
        }
        file[section][name] = entry;
        hub(&server, "diff --prune", toml::to_string(&file).unwrap()).await.code(0);
    }
}
