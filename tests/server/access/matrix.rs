//! Each call with each role and each kind of credentials: the server allows exactly the calls in the table `MAY`.

use std::collections::BTreeMap;

use serde_json::json;
use tonic::Code;
use tonic::transport::Channel;

use super::calls::{all_paths, call, refused};
use super::{ROLES, SecuredServer};
use harness::security::channel;
use harness::wait::within;

/// The callers that may make each call. The server has its own table; this one is independent of it.
///
/// `known` stands for every authenticated caller, `all` for every caller, `node` for a node of the cluster.
/// `unserved` means that every authenticated caller gets `UNIMPLEMENTED`.
const MAY: &[(&str, &[&str])] = &[
    (
        "reader contributor admin",
        &[
            "/TaskHubSidecarService/GetInstance",
            "/TaskHubSidecarService/WaitForInstanceStart",
            "/TaskHubSidecarService/WaitForInstanceCompletion",
            "/TaskHubSidecarService/QueryInstances",
            "/TaskHubSidecarService/ListInstanceIds",
            "/TaskHubSidecarService/GetEntity",
            "/TaskHubSidecarService/QueryEntities",
            "/durahub.v1.RepairService/PlanRepair",
            "/durahub.v1.TaskHubFileService/DiffFile",
        ],
    ),
    (
        "worker contributor admin",
        &[
            "/TaskHubSidecarService/GetWorkItems",
            "/TaskHubSidecarService/CompleteActivityTask",
            "/TaskHubSidecarService/CompleteOrchestratorTask",
            "/TaskHubSidecarService/CompleteEntityTask",
            "/TaskHubSidecarService/AbandonTaskActivityWorkItem",
            "/TaskHubSidecarService/AbandonTaskOrchestratorWorkItem",
            "/TaskHubSidecarService/AbandonTaskEntityWorkItem",
        ],
    ),
    ("reader worker contributor admin", &["/TaskHubSidecarService/StreamInstanceHistory"]),
    (
        "contributor admin",
        &[
            "/TaskHubSidecarService/StartInstance",
            "/TaskHubSidecarService/RewindInstance",
            "/TaskHubSidecarService/RestartInstance",
            "/TaskHubSidecarService/RaiseEvent",
            "/TaskHubSidecarService/TerminateInstance",
            "/TaskHubSidecarService/SuspendInstance",
            "/TaskHubSidecarService/ResumeInstance",
            "/TaskHubSidecarService/PurgeInstances",
            "/TaskHubSidecarService/SignalEntity",
            "/TaskHubSidecarService/CleanEntityStorage",
            "/TaskHubSidecarService/SkipGracefulOrchestrationTerminations",
            "/durahub.v1.HandlerService/WaiveHandler",
            "/durahub.v1.RepairService/RepairInstance",
        ],
    ),
    (
        "admin",
        &[
            "/TaskHubSidecarService/CreateTaskHub",
            "/TaskHubSidecarService/DeleteTaskHub",
            "/durahub.v1.TaskHubFileService/ApplyFile",
        ],
    ),
    (
        "known",
        &[
            "/TaskHubSidecarService/Hello",
            // Each route has its own role, which `tests/server/access/forwarded.rs` tests.
            "/durahub.v1.RestService/Call",
            // These requests name the task hub. `tests/server/access/scaler.rs` tests their roles.
            "/externalscaler.ExternalScaler/IsActive",
            "/externalscaler.ExternalScaler/StreamIsActive",
            "/externalscaler.ExternalScaler/GetMetricSpec",
            "/externalscaler.ExternalScaler/GetMetrics",
            "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
            "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
        ],
    ),
    ("all", &["/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch"]),
    ("root watcher", &["/durahub.peer.v1.Admin/Status"]),
    (
        "root",
        &[
            "/durahub.peer.v1.Admin/AddNode",
            "/durahub.peer.v1.Admin/RemoveNode",
            "/durahub.peer.v1.Admin/TransferLeader",
            "/durahub.peer.v1.Admin/Drain",
            "/durahub.peer.v1.Admin/Compact",
            "/durahub.peer.v1.Admin/Backup",
        ],
    ),
    (
        "node",
        &[
            "/durahub.peer.v1.Peer/Link",
            "/durahub.peer.v1.Peer/InstallSnapshot",
            "/durahub.peer.v1.Peer/Identify",
            "/durahub.peer.v1.Peer/Join",
        ],
    ),
];

fn callers_of(path: &str) -> Vec<&'static str> {
    let unserved = ["/durabletask.protos.backend.v1.", "/microsoft.durabletask.sandboxes."];
    if unserved.iter().any(|service| path.starts_with(service)) {
        return vec!["unserved"];
    }
    let rows = MAY.iter().filter(|(_, paths)| paths.contains(&path));
    let found: Vec<_> = rows.map(|(who, _)| who.split(' ').collect::<Vec<_>>()).collect();
    assert_eq!(found.len(), 1, "tests/server/access/matrix.rs must have one rule for {path}");
    found[0].clone()
}

#[test]
fn every_call_has_exactly_one_access_rule() {
    let paths = all_paths();
    for path in &paths {
        callers_of(path);
        let rows = durahub_base::auth::all_calls().filter(|call| call.path == path);
        assert_eq!(rows.count(), 1, "src/base/auth/calls.rs must have one rule for {path}");
    }
    let mut listed = MAY.iter().flat_map(|(_, paths)| *paths);
    assert!(listed.all(|path| paths.iter().any(|known| known == path)));
    for call in durahub_base::auth::all_calls() {
        let is_page = call.path.matches('/').count() == 1;
        assert!(is_page || paths.iter().any(|path| path == call.path), "{}", call.path);
    }
}

/// A caller with one kind of credentials.
struct Caller {
    kind: &'static str,
    name: &'static str,
    channel: Channel,
    token: Option<String>,
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn each_role_may_make_exactly_its_calls_with_any_credentials() {
    let secured = SecuredServer::start(&[]).await;
    let plain = secured.channel(None);
    let mut callers = Vec::new();
    for name in ROLES.into_iter().chain(["root", "watcher", "nobody", "other"]) {
        let token = Some(secured.token(name).to_owned());
        callers.push(Caller { kind: "token", name, channel: plain.clone(), token });
        let token = Some(secured.signer.token(&json!({ "role": [name, "x"], "sub": "someone" })));
        callers.push(Caller { kind: "jwt", name, channel: plain.clone(), token });
        let file = format!("client-{name}");
        let pair = secured.ca.issue(secured.directory.path(), &file, &[], &format!("cert-{name}"));
        let channel = secured.channel(Some(&pair));
        callers.push(Caller { kind: "certificate", name, channel, token: None });
    }
    callers.push(Caller { kind: "token", name: "stranger", channel: plain.clone(), token: None });
    let peer = format!("http://{}", secured.server.addresses.peer);
    let peer = channel(&peer, None, None);

    let mut judged = BTreeMap::new();
    for path in all_paths() {
        let may = callers_of(&path);
        if may == ["node"] {
            continue;
        }
        // The gRPC port answers the requests of operators as well, so these are tested at both ports.
        let at_peer_port =
            if path.starts_with("/durahub.peer.") { &[true, false][..] } else { &[false] };
        // Calls that create or delete a task hub use another hub, so that they do not change the results of other
        // calls.
        let hub = if path.ends_with("TaskHub") { "a-hub-of-nobody" } else { "a" };
        let calls =
            callers.iter().flat_map(|caller| at_peer_port.iter().map(move |at| (caller, *at)));
        let able = calls.filter(|(caller, at_peer)| !at_peer || caller.kind != "certificate");
        let (path, peer, may) = (&path, &peer, &may);
        let calls = able.map(|(Caller { kind, name, channel, token }, at_peer)| async move {
            let channel = if at_peer { peer } else { channel };
            let found = refused(channel, path, hub, token.as_deref()).await;
            let allowed = match *name {
                "stranger" => *may == ["all"],
                _ if *may == ["all"] || *may == ["known"] || *may == ["unserved"] => true,
                // An admin of all hubs is an admin of this hub, too.
                "root" => true,
                "watcher" => may.contains(&"watcher") || may.contains(&"reader"),
                name => hub == "a" && may.contains(&name),
            };
            let expected = match *name {
                _ if allowed => None,
                "stranger" => Some(Code::Unauthenticated),
                _ => Some(Code::PermissionDenied),
            };
            assert_eq!(found, expected, "{path} by the {kind} of {name}");
            expected
        });
        for verdict in futures::future::join_all(calls).await {
            *judged.entry(verdict.map(|code| code as i32)).or_insert(0) += 1;
        }
    }
    for kind in [None, Some(Code::Unauthenticated), Some(Code::PermissionDenied)] {
        assert!(judged[&kind.map(|code| code as i32)] > 50, "{judged:?}");
    }
    // The admin of a hub may create and delete it.
    let admin = secured.token("admin");
    for path in ["DeleteTaskHub", "CreateTaskHub"] {
        let path = format!("/TaskHubSidecarService/{path}");
        assert_eq!(call(&plain, &path, "a", Some(admin)).await, Ok(()), "{path}");
        let other = call(&plain, &path, "b", Some(admin)).await;
        assert_eq!(other, Err(Code::PermissionDenied), "{path}");
    }
}

/// R1.3, R1.4: an authenticated caller gets `UNIMPLEMENTED` for a call that the server does not support.
#[tokio::test]
async fn unsupported_calls_are_unimplemented() {
    let secured = SecuredServer::start(&[]).await;
    let channel = secured.channel(None);
    let root = secured.token("root");
    for path in [
        "/TaskHubSidecarService/NewCall",
        "/some.Service/Call",
        "/durabletask.protos.backend.v1.BackendService/Ping",
        "/microsoft.durabletask.sandboxes.SandboxActivities/DeclareSandboxWorkerProfile",
        // The gRPC port does not serve the calls of nodes.
        "/durahub.peer.v1.Peer/Link",
        "/durahub.peer.v1.Peer/Identify",
    ] {
        assert_eq!(call(&channel, path, "a", Some(root)).await, Err(Code::Unimplemented), "{path}");
        // A load balancer without credentials checks its targets with a call that no protocol has.
        let expected =
            durahub_base::auth::rpc(path).map_or(Code::Unimplemented, |_| Code::Unauthenticated);
        assert_eq!(call(&channel, path, "a", None).await, Err(expected), "{path}");
    }
    assert_eq!(call(&channel, "/AWS.ALB/healthcheck", "a", None).await, Err(Code::Unimplemented));
}

/// The list of task hubs contains only hubs in which the caller has a role.
#[tokio::test]
async fn hub_list_contains_only_hubs_with_a_role() {
    let secured = SecuredServer::start(&[]).await;
    for (name, hubs) in
        [("reader", "a"), ("other", "b"), ("watcher", "a b"), ("root", "a b"), ("nobody", "")]
    {
        let token = secured.token(name).to_owned();
        let (code, out, err) =
            secured.run(&["hub", "list", "--output", "json"], &[("DURAHUB_TOKEN", &token)]);
        assert_eq!(code, 0, "{err}");
        let json: serde_json::Value = serde_json::from_str(&out).unwrap();
        let listed = json["taskHubs"].as_array().unwrap().iter();
        let listed: Vec<_> = listed.map(|hub| hub["name"].as_str().unwrap()).collect();
        assert_eq!(listed.join(" "), hubs, "{name}");
    }
}

#[tokio::test]
async fn http_pages_need_the_same_roles_as_calls() {
    let secured = SecuredServer::start(&[]).await;
    let at = secured.server.addresses.http;
    let get = async |path: &str, token: Option<&str>| {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let mut socket = tokio::net::TcpStream::connect(at).await.unwrap();
        let header = token.map(|token| format!("authorization: Bearer {token}\r\n"));
        let header = header.unwrap_or_default();
        let request =
            format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{header}\r\n");
        socket.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        within("the call is answered", socket.read_to_string(&mut answer)).await.unwrap();
        answer.split(' ').nth(1).unwrap().parse::<u16>().unwrap()
    };
    for probe in ["/livez", "/readyz", "/health"] {
        assert_eq!(get(probe, None).await, 200, "{probe}");
    }
    for (path, name, status) in [
        ("/metrics", Some("watcher"), 200),
        ("/metrics", Some("root"), 200),
        ("/metrics", Some("reader"), 403),
        ("/metrics", None, 401),
        ("/hubs", Some("nobody"), 200),
        ("/", None, 401),
        ("/elsewhere", Some("root"), 404),
        ("/hubs/default", Some("nobody"), 403),
        ("/elsewhere", None, 401),
    ] {
        let token = name.map(|name| secured.token(name));
        assert_eq!(get(path, token).await, status, "{path} by {name:?}");
    }
    assert_eq!(get("/metrics", Some("wrong")).await, 401);
}
