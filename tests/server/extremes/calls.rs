//! Every call for clients and operators, with each field set to extreme values.

use std::collections::BTreeMap;

use durahub_proto::{DESCRIPTORS, OWN_DESCRIPTORS, PEER_DESCRIPTORS, wire};
use prost_reflect::{DescriptorPool, MethodDescriptor};
use serde_json::json;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::fields::{Filler, Names, paths, show};
use super::{call, check_alive, check_answer, start};
use harness::client::expect_ok;
use harness::rest::{forward, message};
use harness::{Client, TestServer};

/// Deadline of calls that wait for an event which does not happen.
const WAIT: &str = "50m";

/// Methods that refuse all of these calls: only a failed instance can be rewound, and this server keeps its data. The
/// others need JSON, TOML, a route, or an existing handler. `tests/tools/dashboard` fills the fields of each route.
const ALWAYS_REFUSED: [&str; 7] = [
    "TaskHubSidecarService.RewindInstance",
    "durahub.v1.HandlerService.WaiveHandler",
    "durahub.v1.RepairService.PlanRepair",
    "durahub.v1.RepairService.RepairInstance",
    "durahub.v1.RestService.Call",
    "durahub.v1.TaskHubFileService.ApplyFile",
    "durahub.v1.TaskHubFileService.DiffFile",
];

/// The methods of all services whose names begin with `service`.
fn methods(sets: &[&[u8]], service: &str) -> Vec<MethodDescriptor> {
    let pools = sets.iter().map(|set| DescriptorPool::decode(*set).unwrap());
    let services = pools.flat_map(|pool| pool.services().collect::<Vec<_>>());
    let services = services.filter(|it| it.full_name().starts_with(service));
    services.flat_map(|service| service.methods().collect::<Vec<_>>()).collect()
}

/// Makes sure that one instance runs and another one has ended. Some calls end, purge or replace them.
async fn prepare(client: &Client) {
    let mut rpc = client.rpc();
    for id in ["waiting", "ended"] {
        let request = wire::CreateInstanceRequest {
            instance_id: id.into(),
            name: "sample".into(),
            ..Default::default()
        };
        match rpc.start_instance(request).await {
            Err(status) if status.code() != Code::AlreadyExists => panic!("start {id}: {status}"),
            _ => {}
        }
    }
    let request = wire::SkipGracefulOrchestrationTerminationsRequest {
        instance_batch: Some(wire::InstanceBatch { instance_ids: vec!["ended".into()] }),
        reason: None,
    };
    expect_ok("end an instance", rpc.skip_graceful_orchestration_terminations(request).await);
}

/// Number of calls of one method.
#[derive(Debug, Default)]
struct Calls {
    made: usize,
    /// Calls that the server did not refuse.
    accepted: usize,
}

/// Whether the server carried out the call. A call that waits ends with its deadline. On a busy machine, the client notices
/// this deadline before the server's answer arrives.
fn is_accepted(answer: &Result<(), Status>) -> bool {
    let Err(status) = answer else { return true };
    status.code() == Code::DeadlineExceeded
        || status.message() == tonic::TimeoutExpired(()).to_string()
}

/// Makes a call with each field set to its extreme values: once with all other fields, and once with only the
/// required ones.
async fn try_method(server: &TestServer, channel: &Channel, method: &MethodDescriptor) -> Calls {
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    // These calls delete the task hub that they name.
    let hub = if method.name().ends_with("TaskHub") { "other" } else { "default" };
    let mut headers = vec![("taskhub", hub)];
    if method.name().starts_with("Wait") {
        headers.push(("grpc-timeout", WAIT));
    }
    let names = || Names { instance: "waiting", entity: "@counter@one", token: "" };
    let fillers = [0, usize::MAX].map(|sparse| Filler { names: names(), sparse });
    let usual = fillers[0].message(&method.input(), &[], None);
    let answer = call(channel, &path, &headers, usual).await;
    if matches!(&answer, Err(status) if status.code() == Code::Unimplemented) {
        return Calls::default();
    }
    let mut calls = Calls { made: 1, accepted: usize::from(is_accepted(&answer)) };
    for field in paths(&method.input()) {
        let to = format!("{path} with {}", show(&field));
        let values = fillers.each_ref().map(|filler| filler.extremes(&field));
        if values[0].is_empty() {
            continue;
        }
        prepare(&server.client()).await;

        for (filler, values) in fillers.iter().zip(values) {
            // The first value is sent again at the end, because a maximum that the server has stored must not break
            // the next call.
            for value in values.iter().chain(values.first()) {
                let message = filler.message(&method.input(), &field, Some(value));
                let answer = call(channel, &path, &headers, message).await;
                check_answer(&answer, &format!("{to} = {value}"));
                calls.made += 1;
                calls.accepted += usize::from(is_accepted(&answer));
            }
        }
    }
    check_alive(server, &path).await;
    calls
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn every_call_of_the_grpc_port_survives_the_extremes_of_each_field() {
    let server = start(&["default", "other"], &[]).await;
    let pid = server.pid();
    let sets = [
        DESCRIPTORS,
        OWN_DESCRIPTORS,
        tonic_health::pb::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
    ];
    let channel = server.client().channel();
    let mut made = BTreeMap::new();
    for method in methods(&sets, "") {
        made.insert(method.full_name().to_owned(), try_method(&server, &channel, &method).await);
    }
    assert_eq!(server.pid(), pid);
    // The server reads a field only if it accepts the rest of the request.
    let refused = made.iter().filter(|(_, calls)| calls.made > 0 && calls.accepted == 0);
    let refused: Vec<_> = refused.map(|(method, _)| method.as_str()).collect();
    assert_eq!(refused, ALWAYS_REFUSED, "{made:#?}");
    assert!(made["TaskHubSidecarService.PurgeInstances"].accepted > 50, "{made:#?}");
    assert!(made.values().filter(|calls| calls.made > 0).count() > 30, "{made:#?}");
}

#[tokio::test]
async fn every_call_of_operators_survives_the_extremes_of_each_field() {
    let server = start(&[], &[]).await;
    let channel = Client::new(server.addresses.peer).channel();
    for method in methods(&[PEER_DESCRIPTORS], "durahub.peer.v1.Admin") {
        assert!(
            try_method(&server, &channel, &method).await.made > 0,
            "{} is served",
            method.name()
        );
    }
}

/// gRPC allows eight digits in a timeout, but a client may send more.
#[tokio::test]
async fn every_deadline_is_accepted_or_refused() {
    let server = start(&[], &[]).await;
    let channel = server.client().channel();
    prepare(&server.client()).await;
    let get = methods(&[DESCRIPTORS], "TaskHubSidecarService");
    let get = get.iter().find(|method| method.name() == "GetInstance").unwrap().input();
    let names = Names { instance: "ended", entity: "", token: "" };
    let message = Filler { names, sparse: 0 }.message(&get, &[], None);
    for digits in ["-1", "0", "1", "99999999", "100000000", "18446744073709551615"] {
        for unit in ["H", "M", "S", "m", "u", "n"] {
            let timeout = format!("{digits}{unit}");
            for method in ["GetInstance", "WaitForInstanceCompletion"] {
                let path = format!("/TaskHubSidecarService/{method}");
                let headers = [("grpc-timeout", timeout.as_str())];
                let answer = call(&channel, &path, &headers, message.clone()).await;
                check_answer(&answer, &format!("{path} with the deadline {timeout}"));
                if digits == "99999999" && ["H", "M", "S"].contains(&unit) {
                    assert!(answer.is_ok(), "{path} with the deadline {timeout}: {answer:?}");
                }
            }
        }
    }
    check_alive(&server, "deadlines").await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_movable_clock_survives_the_extremes() {
    let server = start(&[], &["--ephemeral"]).await;
    let mut accepted = 0;
    for milliseconds in [0, 1, 1 << 31, 1 << 32, 1 << 42, i64::MAX as u64, u64::MAX, 1] {
        let request = message("POST /api/v1/time/advance", json!({ "milliseconds": milliseconds }));
        let answer = forward(server.client().channel(), request).await.map(drop);
        check_answer(&answer, &format!("an advance by {milliseconds}"));
        accepted += usize::from(answer.is_ok());
    }
    assert!(accepted > 0);
    check_alive(&server, "advances").await;
}
