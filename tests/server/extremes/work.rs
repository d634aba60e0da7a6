//! Completions of work items with extreme values. The server reads a completion only if a worker holds the item, so
//! each case needs its own item.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use durahub_proto::{DESCRIPTORS, wire};
use futures::StreamExt as _;
use parking_lot::Mutex;
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor, Value};
use tokio::task::JoinSet;
use tonic::transport::Channel;
use wire::work_item::Request as Work;

use super::fields::{Filler, Names, Path, paths, show};
use super::tokens::ChangedNumber;
use super::{call, check_alive, check_answer, start};
use harness::client::expect_ok;
use harness::wait::LIMIT;
use harness::{Client, Worker, WorkerOptions, actions};

/// Number of calls that are made at the same time.
const AT_ONCE: usize = 64;
/// When every case had its item, the worker stops after this time without a new one.
const IDLE_TIME: Duration = Duration::from_millis(500);
/// Time limit for all cases together.
const ALL: Duration = Duration::from_secs(120);

/// The difference between the answer to one item and a normal answer.
#[derive(Clone, Debug)]
enum Case {
    /// A field of the completion has an extreme value.
    Field(Path, Value),
    /// A number in the token of the completion is changed.
    Complete(ChangedNumber),
    /// The item is abandoned with a token in which a number is changed.
    Abandon(ChangedNumber),
}

/// A kind of work item, with the calls that complete and abandon it.
struct Kind {
    /// The instance ids of this kind begin with this text.
    name: &'static str,
    complete: MethodDescriptor,
    abandon: MethodDescriptor,
}

struct Cases {
    kinds: [Kind; 3],
    /// The open cases by instance or entity id, with the index of the kind.
    open: Mutex<BTreeMap<String, (usize, Case)>>,
}

impl Cases {
    fn all() -> Cases {
        let pool = DescriptorPool::decode(DESCRIPTORS).unwrap();
        let service = pool.get_service_by_name("TaskHubSidecarService").unwrap();
        let method = |name| service.methods().find(|method| method.name() == name).unwrap();
        let kinds = [
            ("turn", "CompleteOrchestratorTask", "AbandonTaskOrchestratorWorkItem"),
            ("activity", "CompleteActivityTask", "AbandonTaskActivityWorkItem"),
            ("@batch@", "CompleteEntityTask", "AbandonTaskEntityWorkItem"),
        ];
        let kinds = kinds.map(|(name, complete, abandon)| Kind {
            name,
            complete: method(complete),
            abandon: method(abandon),
        });
        let mut open = BTreeMap::new();
        for (index, kind) in kinds.iter().enumerate() {
            let mut cases = Vec::new();
            for path in paths(&kind.complete.input()) {
                // Texts contain no numbers. The tokens are other cases.
                if path.last().is_some_and(|field| field.kind() != prost_reflect::Kind::String) {
                    let values = filler("", "").extremes(&path).into_iter();
                    cases.extend(values.map(|value| Case::Field(path.clone(), value)));
                }
            }
            cases.extend(ChangedNumber::all().map(Case::Complete));
            cases.extend(ChangedNumber::all().map(Case::Abandon));
            let cases = cases.into_iter().enumerate();
            open.extend(cases.map(|(n, case)| (format!("{}{n}", kind.name), (index, case))));
        }
        Cases { kinds, open: Mutex::new(open) }
    }

    /// Removes the case of an instance. Returns the call and the message that answer its item, and a description of
    /// the case.
    fn take(
        &self,
        kind: usize,
        instance: &str,
        token: &str,
    ) -> Option<(&MethodDescriptor, DynamicMessage, String)> {
        let case = {
            let mut open = self.open.lock();
            open.get(instance).filter(|(of, _)| *of == kind)?;
            open.remove(instance)?.1
        };
        let Kind { complete, abandon, .. } = &self.kinds[kind];
        let (method, token, path, value) = match &case {
            Case::Field(path, value) => (complete, token.to_owned(), path.as_slice(), Some(value)),
            Case::Complete(forgery) => (complete, forgery.of(token), &[][..], None),
            Case::Abandon(forgery) => (abandon, forgery.of(token), &[][..], None),
        };
        let message = filler(instance, &token).message(&method.input(), path, value);
        let special = match &case {
            Case::Field(path, value) => format!("{} = {value}", show(path)),
            other => format!("{other:?}"),
        };
        Some((method, message, special))
    }
}

fn filler<'a>(instance: &'a str, token: &'a str) -> Filler<'a> {
    // If all outer fields are set, the server treats the completion as one part of several.
    Filler { names: Names { instance, entity: "@batch@other", token }, sparse: 1 }
}

/// Starts an instance or signals an entity for each case.
async fn begin(client: &Client, cases: &Cases) {
    let ids: Vec<String> = cases.open.lock().keys().cloned().collect();
    let begin = |id: String| async move {
        if !id.starts_with('@') {
            client.start(&id, "sample", "1").await;
            return;
        }
        let signal =
            wire::SignalEntityRequest { instance_id: id, name: "add".into(), ..Default::default() };
        expect_ok("signal an entity", client.rpc().signal_entity(signal).await);
    };
    futures::stream::iter(ids).for_each_concurrent(AT_ONCE, begin).await;
}

/// Answers an item according to its case, or else as a normal worker does.
async fn answer(client: Client, channel: Channel, cases: Arc<Cases>, item: wire::WorkItem) {
    let token = item.completion_token;
    let mut rpc = client.rpc();
    let (kind, instance) = match &item.request {
        Some(Work::OrchestratorRequest(request)) => (0, request.instance_id.clone()),
        Some(Work::ActivityRequest(request)) => {
            let of = request.orchestration_instance.clone().unwrap_or_default();
            (1, of.instance_id)
        }
        Some(Work::EntityRequestV2(request)) => (2, request.instance_id.clone()),
        other => panic!("an item of another kind: {other:?}"),
    };
    if let Some((method, message, special)) = cases.take(kind, &instance, &token) {
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let answer = call(&channel, &path, &[], message).await;
        return check_answer(&answer, &format!("{path} with {special}"));
    }
    match item.request {
        Some(Work::OrchestratorRequest(_)) => {
            // The case applies to the activity, so this turn only schedules it.
            let is_first = cases.open.lock().contains_key(&instance);
            let action = match is_first {
                true => actions::schedule_task(1, "sample", "1"),
                false => actions::complete(1, "1"),
            };
            let response = wire::OrchestratorResponse {
                instance_id: instance,
                actions: vec![action],
                completion_token: token,
                ..Default::default()
            };
            expect_ok("complete a turn", rpc.complete_orchestrator_task(response).await);
        }
        Some(Work::ActivityRequest(request)) => {
            let response = wire::ActivityResponse {
                instance_id: instance,
                task_id: request.task_id,
                completion_token: token,
                ..Default::default()
            };
            expect_ok("complete an activity", rpc.complete_activity_task(response).await);
        }
        Some(Work::EntityRequestV2(request)) => {
            let success = wire::OperationResult {
                result_type: Some(wire::operation_result::ResultType::Success(Default::default())),
            };
            let result = wire::EntityBatchResult {
                results: vec![success; request.operation_requests.len()],
                completion_token: token,
                ..Default::default()
            };
            expect_ok("complete a batch", rpc.complete_entity_task(result).await);
        }
        _ => {}
    }
}

/// Answers items until every case had its item and no new item arrives. With `for_ever` it does not stop.
async fn work(client: &Client, cases: &Arc<Cases>, for_ever: bool) {
    let options = WorkerOptions {
        orchestrations: 1000,
        activities: 1000,
        entities: 1000,
        ..Default::default()
    };
    let mut worker = Worker::connect(client, options).await;
    let mut answers = JoinSet::new();
    loop {
        let open = cases.open.lock().len();
        let time = if open == 0 { IDLE_TIME } else { LIMIT };
        match worker.next_within(time).await {
            Ok(Some(item)) => {
                let cases = Arc::clone(cases);
                answers.spawn(answer(client.clone(), client.channel(), cases, item));
            }
            Ok(None) if for_ever => {}
            Ok(None) if open == 0 => break,
            Ok(None) => panic!("no work item arrived within {time:?}, but {open} cases are open"),
            Err(status) => panic!("the worker's stream has ended: {status}"),
        }
        while let Some(answered) = answers.try_join_next() {
            answered.unwrap();
        }
    }
    while let Some(answered) = answers.join_next().await {
        answered.unwrap();
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn completions_survive_the_extremes_of_each_field_and_so_does_the_next_start() {
    // With tracing, the server creates spans from the times of work items. No collector receives them here.
    let mut server = start(&[], &["--tracing-endpoint=http://127.0.0.1:1"]).await;
    let (pid, cases) = (server.pid(), Arc::new(Cases::all()));
    let ids: BTreeSet<String> = cases.open.lock().keys().cloned().collect();
    let client = server.client();
    let all = async { tokio::join!(begin(&client, &cases), work(&client, &cases, false)) };
    if tokio::time::timeout(ALL, all).await.is_err() {
        let open = cases.open.lock().len();
        panic!("{open} of {} cases are open after {ALL:?}", ids.len());
    }
    check_alive(&server, "completions").await;
    assert_eq!(server.pid(), pid);
    // The server reads a field only if it accepts the rest of the completion.
    let (_, metrics) = server.http_get("/metrics").await.unwrap();
    for kind in ["turn", "activity", "entity"] {
        let series = format!("durahub_actions_total{{hub=\"default\",kind=\"{kind}\"}} ");
        let committed = metrics.lines().find_map(|line| line.strip_prefix(&series));
        let committed: usize = committed.unwrap().parse().unwrap();
        assert!(committed > 100, "{committed} completions of kind {kind} were committed");
    }

    // After the restart the server applies the stored commands again and reads the rows.
    server.restart().await;
    let client = server.client();
    read_all(&client, &ids).await;
    client.start("afterwards", "sample", "1").await;
    tokio::select! {
        _ = client.output("afterwards") => {}
        () = work(&client, &cases, true) => {}
    }
    check_alive(&server, "a restart").await;
    let metrics = server.http_get("/metrics").await;
    assert!(matches!(metrics, Ok((200, _))), "{metrics:?}");
}

/// Reads all instances and their histories, as a dashboard does.
async fn read_all(client: &Client, ids: &BTreeSet<String>) {
    let read = |id: String| async move {
        client.get(&id).await;
        client.history(&id).await;
    };
    let orchestrations = ids.iter().filter(|id| !id.starts_with('@')).cloned();
    futures::stream::iter(orchestrations).for_each_concurrent(AT_ONCE, read).await;
    let query = wire::InstanceQuery { fetch_inputs_and_outputs: true, ..Default::default() };
    let request = wire::QueryInstancesRequest { query: Some(query) };
    expect_ok("list instances", client.rpc().query_instances(request).await);
}
