//! Changes instances at random, and kills nodes during their moves and merges. The test keeps the expected instances in a map.
//!
//! After each round, it compares lists, searches and histories with the map. At the end, it restores a backup and compares
//! again. `TEST_SEEDS` repeats the changes of an earlier run, and `DURAHUB_MODEL_ROUNDS` sets the number of rounds.

use std::collections::BTreeMap;
use std::time::Duration;

use durahub_proto::wire::{self, OrchestrationStatus, history_event::EventType};
use fastrand::Rng;
use harness::actions::{continue_as_new, fail, failure};
use harness::history;
use harness::rest::Request;
use tonic::{Code, Status};

use super::*;
use crate::bank::setting;

const IDS: usize = 300;
const CHANGES_PER_ROUND: usize = 150;
const NAMES: [&str; 2] = ["Order", "Refund"];

/// What a client can see of an instance.
#[derive(Clone, Default, PartialEq)]
struct Instance {
    name: String,
    status: OrchestrationStatus,
    input: String,
    /// The data of the events since the last continue-as-new.
    events: Vec<String>,
}

type Model = BTreeMap<String, Instance>;

/// The texts would fill the screen.
impl std::fmt::Debug for Instance {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let lengths: Vec<_> = self.events.iter().map(String::len).collect();
        let Instance { name, status, input, .. } = self;
        write!(out, "{name} {status:?} with {} bytes of input, and events {lengths:?}", input.len())
    }
}

fn program() -> Program {
    let code = |history: &history::History| {
        let has_event = |name| !history.raised(name).is_empty();
        match history.raised("next").first() {
            Some(input) => vec![continue_as_new(1, input, Vec::new())],
            None if has_event("complete") => vec![complete(1, "")],
            None if has_event("fail") => vec![fail(1, failure("Declined", ""))],
            None => Vec::new(),
        }
    };
    NAMES.iter().fold(Program::new(), |program, name| program.orchestrator(name, code))
}

/// The sizes lie on both sides of the limit for one chunk.
fn payload(random: &mut Rng) -> String {
    let bytes = random.choice([20, 200, 1000, 4050, 12_000, 30_000]).unwrap() + random.usize(..80);
    std::iter::repeat_with(|| random.alphanumeric()).take(bytes).collect()
}

/// Repeats a call until any node has answered it.
async fn repeat<T>(
    clients: &[Client],
    what: &str,
    call: impl AsyncFn(&Client) -> Result<T, Status>,
) -> T {
    until_time(CLUSTER_LIMIT, what, || call(fastrand::choice(clients).unwrap())).await
}

async fn observe(client: &Client, id: &str) -> Result<Option<Instance>, Status> {
    let request = wire::GetInstanceRequest { instance_id: id.into(), get_inputs_and_outputs: true };
    let answer = client.rpc().get_instance(request).await?.into_inner();
    let Some(state) = answer.orchestration_state.filter(|_| answer.exists) else { return Ok(None) };
    let request =
        wire::StreamInstanceHistoryRequest { instance_id: id.into(), ..Default::default() };
    let mut chunks = client.rpc().stream_instance_history(request).await?.into_inner();
    let mut events = Vec::new();
    while let Some(chunk) = chunks.message().await? {
        for event in history::decode(&chunk.events) {
            if let Some(EventType::EventRaised(raised)) = event.event_type {
                events.extend(raised.input.map(String::from));
            }
        }
    }
    let status = state.orchestration_status();
    let input = state.input.map(String::from).unwrap_or_default();
    Ok(Some(Instance { name: state.name, status, input, events }))
}

async fn purge(clients: &[Client], id: &str) {
    let request = Some(wire::purge_instances_request::Request::InstanceId(id.into()));
    let request = wire::PurgeInstancesRequest { request, ..Default::default() };
    repeat(clients, "a purge", async |client| client.rpc().purge_instances(request.clone()).await)
        .await;
}

async fn start(clients: &[Client], id: &str, new: &Instance) {
    let ended = [OrchestrationStatus::Completed, OrchestrationStatus::Failed];
    let request = wire::CreateInstanceRequest {
        instance_id: id.into(),
        name: new.name.clone(),
        input: Some(new.input.clone().into()),
        orchestration_id_reuse_policy: Some(wire::OrchestrationIdReusePolicy {
            replaceable_status: ended.map(i32::from).into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    let call = async |client: &Client| match client.rpc().start_instance(request.clone()).await {
        // An earlier attempt has lost only its answer.
        Err(refused) if refused.code() == Code::AlreadyExists => Ok(()),
        answer => answer.map(drop),
    };
    repeat(clients, "a start", call).await;
}

async fn raise(clients: &[Client], id: &str, name: &str, data: &str) {
    let event = wire::RaiseEventRequest {
        instance_id: id.into(),
        name: name.into(),
        input: Some(data.into()),
    };
    let call = async |client: &Client| {
        let mut request = tonic::Request::new(event.clone());
        request.metadata_mut().insert("idempotency-key", data[..20].parse().unwrap());
        client.rpc().raise_event(request).await
    };
    repeat(clients, "an event", call).await;
}

/// Changes an instance, and waits until the change shows. Returns the new instance.
async fn change(
    clients: &[Client],
    id: &str,
    old: Option<Instance>,
    mut random: Rng,
) -> Option<Instance> {
    let text = payload(&mut random);
    let new = match old {
        Some(mut new) if new.status == OrchestrationStatus::Running => {
            let name = random.choice(["note", "note", "complete", "fail", "next"]).unwrap();
            raise(clients, id, name, &text).await;
            new.events.push(text.clone());
            match name {
                "complete" => new.status = OrchestrationStatus::Completed,
                "fail" => new.status = OrchestrationStatus::Failed,
                "next" => (new.input, new.events) = (text, Vec::new()),
                _ => {}
            }
            Some(new)
        }
        Some(_) if random.bool() => {
            purge(clients, id).await;
            None
        }
        _ => {
            let name = random.choice(NAMES).unwrap().to_owned();
            let new = Instance { name, input: text, ..Default::default() };
            start(clients, id, &new).await;
            Some(new)
        }
    };
    let has_arrived = async |client: &Client| match observe(client, id).await? {
        found if found == new => Ok(()),
        found => Err(Status::unknown(format!("{id} is {found:?} instead of {new:?}"))),
    };
    repeat(clients, "a change shows", has_arrived).await;
    new
}

async fn list(client: &Client, statuses: &[OrchestrationStatus]) -> Result<Vec<String>, Status> {
    let (mut ids, mut token) = (Vec::new(), None);
    loop {
        let query = Some(wire::InstanceQuery {
            runtime_status: statuses.iter().map(|status| i32::from(*status)).collect(),
            max_instance_count: 37,
            continuation_token: token,
            ..Default::default()
        });
        let page = client.rpc().query_instances(wire::QueryInstancesRequest { query }).await?;
        let page = page.into_inner();
        ids.extend(page.orchestration_state.into_iter().map(|state| state.instance_id));
        token = page.continuation_token.filter(|token| !token.is_empty());
        if token.is_none() {
            ids.sort();
            return Ok(ids);
        }
    }
}

/// A call is repeated only if it fails. A wrong answer fails the test at once.
async fn compare(server: &TestServer, model: &Model) {
    use OrchestrationStatus::{Completed, Failed, Running};
    let clients = [server.client()];
    let ids_where = |is_wanted: &dyn Fn(&Instance) -> bool| -> Vec<String> {
        model.iter().filter(|(_, it)| is_wanted(it)).map(|(id, _)| id.clone()).collect()
    };
    for statuses in [&[][..], &[Running], &[Completed, Failed]] {
        let found = repeat(&clients, "a list", async |client| list(client, statuses).await).await;
        let expected = ids_where(&|it| statuses.is_empty() || statuses.contains(&it.status));
        assert_eq!(found, expected, "{statuses:?}");
    }
    for name in NAMES {
        let request = Request::get(&format!("/api/v1/hubs/default/count?q=name:{name}"));
        let count = async || request.send(server.addresses.http).await.body["count"].as_u64();
        let found = until_time(CLUSTER_LIMIT, "a count", count).await;
        assert_eq!(found as usize, ids_where(&|it| it.name == name).len(), "{name}");
    }
    for id in (0..IDS).map(|number| format!("order-{number}")) {
        let found = repeat(&clients, "a read", async |client| observe(client, &id).await).await;
        assert_eq!(found.as_ref(), model.get(&id), "{id}");
    }
}

/// Kills a node, during a move if one begins soon, and starts it again. Returns whether it has hit a move.
async fn kill_and_restart(cluster: &mut Cluster, id: u64, random: &mut Rng) -> bool {
    let databases = cluster.data(id).join("sled");
    let is_moving =
        || databases.read_dir().unwrap().any(|it| it.unwrap().path().join("unfinished").exists());
    // These pauses only vary the moment of the kill.
    tokio::time::sleep(Duration::from_millis(random.u64(..500))).await;
    for _ in (0..1000).take_while(|_| !is_moving()) {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    tokio::time::sleep(Duration::from_millis(random.choice([0, 0, 10, 50, 200]).unwrap())).await;
    cluster.kill9(id);
    let has_hit_move = is_moving();
    cluster.restart(id).await;
    has_hit_move
}

async fn check(members: u64) {
    let seed = test_seeds::one().unwrap_or_else(|| fastrand::u64(..1_000_000));
    println!("TEST_SEEDS={seed}");
    let mut random = Rng::with_seed(seed);
    let options = ClusterOptions { members, partitions: 2, ..Default::default() };
    let mut cluster = Cluster::prepare(options).await;
    cluster.add_args(&["--redelivery-grace=1s"]);
    (1..=members).for_each(|id| cluster.options_mut(id).move_rows_after(MOVE_BYTES));
    cluster.start_nodes(1..=members).await;
    let clients: Vec<_> = (1..=members).map(|id| cluster.client(id)).collect();
    let run_worker = |client| program().run(client, WorkerOptions::default());
    let _workers: Vec<_> = clients.iter().map(run_worker).collect();

    let (mut model, mut hit_moves) = (Model::new(), 0);
    for _ in 0..setting("DURAHUB_MODEL_ROUNDS").unwrap_or(16) {
        let numbers = random.choose_multiple(0..IDS, CHANGES_PER_ROUND);
        let ids: Vec<_> = numbers.iter().map(|number| format!("order-{number}")).collect();
        let begin = |id| change(&clients, id, model.remove(id), random.fork());
        let changes = join_all(ids.iter().map(String::as_str).map(begin));
        let victim = random.u64(1..=members);
        let (changed, has_hit_move) =
            tokio::join!(changes, kill_and_restart(&mut cluster, victim, &mut random));
        hit_moves += u32::from(has_hit_move);
        model.extend(ids.into_iter().zip(changed).filter_map(|(id, new)| Some((id, new?))));
        compare(cluster.node(victim), &model).await;
    }
    println!("{hit_moves} kills have hit a move");
    assert!((1..=members).all(|id| !cold_files(&cluster.data(id)).is_empty()), "no row has moved");

    let backups = cluster.data(1).with_file_name("backups").display().to_string();
    assert_succeeded(&durahub(cluster.node(1), &["backup", "--to", &backups]));
    for (options, partitions) in [(single_node(5), Some(5)), (single_node(2), None)] {
        let mut restored = restore(&backups, options, partitions);
        restored.restart().await;
        compare(&restored, &model).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_matches_the_model() {
    check(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_match_the_model() {
    check(3).await;
}
