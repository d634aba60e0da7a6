//! The rules for all calls: which role a caller needs. A call without a rule is never allowed.
//!
//! The path identifies a call: `/SERVICE/METHOD` for gRPC, or the path of an HTTP page. `tests/server/access/mod.rs` compares the
//! rules with the descriptors of all services, so the test fails if a new call has no rule.

use super::roles::{Grant, Role};

/// Condition that the caller of a call must meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// The caller needs no credentials. This is for health probes, which cannot send any.
    Nothing,
    /// The caller needs valid credentials, but no role.
    Identity,
    /// Permission to read in the task hub without payloads: the role viewer, reader, contributor or admin.
    View,
    /// Permission to read in the task hub: the role reader, contributor or admin.
    Read,
    /// Permission to read in the task hub that the message names. The authorizer does not read messages, so it checks
    /// only the credentials. The handler calls [`may_read`](super::Identity::may_read).
    ReadNamed,
    /// Permission to process work items of the task hub: the role worker, contributor or admin.
    Work,
    /// Permission to read histories: any role except viewer. Workers also need this permission, because they read long
    /// histories.
    ReadOrWork,
    /// Permission to change instances of the task hub: the role contributor or admin.
    Contribute,
    /// Permission to change the task hub itself: the role admin.
    Administer,
    /// Permission to read the state of the node and the cluster: the role reader, contributor or admin in all task
    /// hubs.
    Observe,
    /// Permission to operate the cluster: the role admin in all task hubs.
    Operate,
    /// The caller needs the certificate of a cluster node. The peer port checks this certificate itself.
    Node,
    /// The call is a part of the protocol that this server does not implement. An authenticated caller gets
    /// `UNIMPLEMENTED` (R1.3, R1.4).
    Unimplemented,
}

impl Requirement {
    /// Whether a caller with these grants meets the requirement. `hub` is the task hub of the call. It is ignored if
    /// the requirement is not about one task hub.
    pub(crate) fn is_met_by(self, grants: &[Grant], hub: &str) -> bool {
        let in_hub = |roles: &[Role]| {
            grants.iter().any(|grant| grant.covers(hub) && roles.contains(&grant.role))
        };
        let in_all_hubs = |roles: &[Role]| {
            grants.iter().any(|grant| grant.covers_all_hubs() && roles.contains(&grant.role))
        };
        match self {
            Requirement::Nothing
            | Requirement::Identity
            | Requirement::ReadNamed
            | Requirement::Unimplemented => true,
            Requirement::Read => in_hub(&[Role::Reader, Role::Contributor, Role::Admin]),
            Requirement::Work => in_hub(&[Role::Worker, Role::Contributor, Role::Admin]),
            Requirement::ReadOrWork => {
                in_hub(&[Role::Reader, Role::Worker, Role::Contributor, Role::Admin])
            }
            Requirement::View => {
                in_hub(&[Role::Viewer, Role::Reader, Role::Contributor, Role::Admin])
            }
            Requirement::Contribute => in_hub(&[Role::Contributor, Role::Admin]),
            Requirement::Administer => in_hub(&[Role::Admin]),
            Requirement::Observe => in_all_hubs(&[Role::Reader, Role::Contributor, Role::Admin]),
            Requirement::Operate => in_all_hubs(&[Role::Admin]),
            Requirement::Node => false,
        }
    }

    /// The lowest role that meets the requirement, for error messages.
    pub(crate) fn lowest_role(self) -> &'static str {
        match self {
            Requirement::Nothing | Requirement::Identity | Requirement::Unimplemented => "no role",
            Requirement::Read | Requirement::ReadNamed => "the role reader in this task hub",
            Requirement::View => "the role viewer in this task hub",
            Requirement::Work => "the role worker in this task hub",
            Requirement::ReadOrWork => "the role reader or worker in this task hub",
            Requirement::Contribute => "the role contributor in this task hub",
            Requirement::Administer => "the role admin in this task hub",
            Requirement::Observe => "the role reader in all task hubs (reader@*)",
            Requirement::Operate => "the role admin in all task hubs (admin@*)",
            Requirement::Node => "the certificate of a node",
        }
    }

    /// Whether the caller needs a role in the task hub of the call.
    pub(crate) fn is_about_a_hub(self) -> bool {
        matches!(
            self,
            Requirement::View
                | Requirement::Read
                | Requirement::Work
                | Requirement::ReadOrWork
                | Requirement::Contribute
                | Requirement::Administer
        )
    }
}

/// The rule for one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallRule {
    /// Path of the call.
    pub path: &'static str,
    /// Condition that the caller must meet.
    pub needs: Requirement,
    /// Whether the call is written to the audit log when it is allowed. A call that is denied for a missing role is
    /// always written.
    pub audited: bool,
}

impl CallRule {
    /// The last part of the path, such as `StartInstance`.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.path.rsplit_once('/').map_or(self.path, |(_, name)| name)
    }

    /// Whether the call is a request of an operator (`durahub cluster`).
    pub fn is_of_operators(&self) -> bool {
        self.path.starts_with(ADMIN)
    }

    /// Whether the caller can keep the call open for a long time, as with a stream. Such a call ends when the caller's
    /// credentials expire.
    pub(crate) fn is_long_lived(&self) -> bool {
        LONG_LIVED.contains(&self.path)
    }
}

/// Paths of the calls that a caller can keep open for a long time.
const LONG_LIVED: &[&str] = &[
    "/TaskHubSidecarService/GetWorkItems",
    "/TaskHubSidecarService/WaitForInstanceStart",
    "/TaskHubSidecarService/WaitForInstanceCompletion",
    "/TaskHubSidecarService/StreamInstanceHistory",
    "/externalscaler.ExternalScaler/StreamIsActive",
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];

const fn call(path: &'static str, needs: Requirement) -> CallRule {
    CallRule { path, needs, audited: false }
}

/// The rule for an administrative action or a change of an instance. The audit log contains such calls.
const fn action(path: &'static str, needs: Requirement) -> CallRule {
    CallRule { path, needs, audited: true }
}

macro_rules! unserved {
    ($service:literal: $($method:literal)*) => {
        [$(call(concat!("/", $service, "/", $method), Requirement::Unimplemented)),*]
    };
}

/// The call that carries a request of the REST API.
pub(crate) const REST_CALL: &str = "/durahub.v1.RestService/Call";

/// Calls of the gRPC port that this server implements.
const SERVED: &[CallRule] = &[
    call("/TaskHubSidecarService/Hello", Requirement::Identity),
    action("/TaskHubSidecarService/StartInstance", Requirement::Contribute),
    call("/TaskHubSidecarService/GetInstance", Requirement::Read),
    action("/TaskHubSidecarService/RewindInstance", Requirement::Contribute),
    action("/TaskHubSidecarService/RestartInstance", Requirement::Contribute),
    call("/TaskHubSidecarService/WaitForInstanceStart", Requirement::Read),
    call("/TaskHubSidecarService/WaitForInstanceCompletion", Requirement::Read),
    call("/TaskHubSidecarService/RaiseEvent", Requirement::Contribute),
    action("/TaskHubSidecarService/TerminateInstance", Requirement::Contribute),
    action("/TaskHubSidecarService/SuspendInstance", Requirement::Contribute),
    action("/TaskHubSidecarService/ResumeInstance", Requirement::Contribute),
    call("/TaskHubSidecarService/QueryInstances", Requirement::Read),
    call("/TaskHubSidecarService/ListInstanceIds", Requirement::Read),
    action("/TaskHubSidecarService/PurgeInstances", Requirement::Contribute),
    call("/TaskHubSidecarService/GetWorkItems", Requirement::Work),
    call("/TaskHubSidecarService/CompleteActivityTask", Requirement::Work),
    call("/TaskHubSidecarService/CompleteOrchestratorTask", Requirement::Work),
    call("/TaskHubSidecarService/CompleteEntityTask", Requirement::Work),
    call("/TaskHubSidecarService/StreamInstanceHistory", Requirement::ReadOrWork),
    action("/TaskHubSidecarService/CreateTaskHub", Requirement::Administer),
    action("/TaskHubSidecarService/DeleteTaskHub", Requirement::Administer),
    call("/TaskHubSidecarService/SignalEntity", Requirement::Contribute),
    call("/TaskHubSidecarService/GetEntity", Requirement::Read),
    call("/TaskHubSidecarService/QueryEntities", Requirement::Read),
    action("/TaskHubSidecarService/CleanEntityStorage", Requirement::Contribute),
    call("/TaskHubSidecarService/AbandonTaskActivityWorkItem", Requirement::Work),
    call("/TaskHubSidecarService/AbandonTaskOrchestratorWorkItem", Requirement::Work),
    call("/TaskHubSidecarService/AbandonTaskEntityWorkItem", Requirement::Work),
    action("/TaskHubSidecarService/SkipGracefulOrchestrationTerminations", Requirement::Contribute),
    // The REST API checks the role for the request in the message.
    call(REST_CALL, Requirement::Identity),
    call("/durahub.v1.TaskHubFileService/DiffFile", Requirement::Read),
    action("/durahub.v1.TaskHubFileService/ApplyFile", Requirement::Administer),
    call("/durahub.v1.RepairService/PlanRepair", Requirement::Read),
    action("/durahub.v1.RepairService/RepairInstance", Requirement::Contribute),
    action("/durahub.v1.HandlerService/WaiveHandler", Requirement::Contribute),
    // The autoscaler KEDA names the task hub in the message and sends no headers.
    call("/externalscaler.ExternalScaler/IsActive", Requirement::ReadNamed),
    call("/externalscaler.ExternalScaler/StreamIsActive", Requirement::ReadNamed),
    call("/externalscaler.ExternalScaler/GetMetricSpec", Requirement::ReadNamed),
    call("/externalscaler.ExternalScaler/GetMetrics", Requirement::ReadNamed),
    call("/grpc.health.v1.Health/Check", Requirement::Nothing),
    call("/grpc.health.v1.Health/Watch", Requirement::Nothing),
    call("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Requirement::Identity),
    call("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Requirement::Identity),
];

/// Calls of the peer port. The gRPC port answers the requests of operators ([`ADMIN`]) as well.
const PEER: &[CallRule] = &[
    call("/durahub.peer.v1.Peer/Link", Requirement::Node),
    call("/durahub.peer.v1.Peer/InstallSnapshot", Requirement::Node),
    call("/durahub.peer.v1.Peer/Identify", Requirement::Node),
    call("/durahub.peer.v1.Peer/Join", Requirement::Node),
    call("/durahub.peer.v1.Admin/Status", Requirement::Observe),
    action("/durahub.peer.v1.Admin/AddNode", Requirement::Operate),
    action("/durahub.peer.v1.Admin/RemoveNode", Requirement::Operate),
    action("/durahub.peer.v1.Admin/TransferLeader", Requirement::Operate),
    action("/durahub.peer.v1.Admin/Drain", Requirement::Operate),
    action("/durahub.peer.v1.Admin/Compact", Requirement::Operate),
    // A backup contains the payloads of all task hubs.
    action("/durahub.peer.v1.Admin/Backup", Requirement::Operate),
];

/// Beginning of the paths of all requests of operators.
const ADMIN: &str = "/durahub.peer.v1.Admin/";

/// Probes and metrics of the HTTP port.
const PAGES: &[CallRule] = &[
    call("/livez", Requirement::Nothing),
    call("/readyz", Requirement::Nothing),
    call("/health", Requirement::Nothing),
    call("/metrics", Requirement::Observe),
];

/// Calls that only the dashboard and the REST API have. Their other requests use the rules of the gRPC calls.
const HTTP_ONLY: &[CallRule] = &[
    call("/http/ViewTaskHub", Requirement::View),
    action("/http/SetRetention", Requirement::Administer),
    action("/http/SetSettings", Requirement::Administer),
    action("/http/SetLimit", Requirement::Administer),
    action("/http/ChangeRule", Requirement::Administer),
    action("/http/CancelInstance", Requirement::Contribute),
    action("/http/ResetInstance", Requirement::Contribute),
    action("/http/ControlStep", Requirement::Contribute),
    action("/http/ResendActivities", Requirement::Contribute),
    action("/http/SendEvent", Requirement::Contribute),
    action("/http/CallEntity", Requirement::Contribute),
    action("/http/DeleteEntity", Requirement::Contribute),
    action("/http/CreateJob", Requirement::Contribute),
    action("/http/ChangeJob", Requirement::Contribute),
    action("/http/PutSchedule", Requirement::Contribute),
    action("/http/PauseSchedule", Requirement::Contribute),
    action("/http/ResumeSchedule", Requirement::Contribute),
    action("/http/TriggerSchedule", Requirement::Contribute),
    action("/http/BackfillSchedule", Requirement::Contribute),
    action("/http/DeleteSchedule", Requirement::Contribute),
    action("/http/AdvanceTime", Requirement::Operate),
];

const BACKEND: &[CallRule] = &unserved!(
    "durabletask.protos.backend.v1.BackendService":
    "CreateInstance" "AddEvent" "AddEvents" "GetInstance" "GetEntity" "QueryInstances" "QueryEntities"
    "WaitForInstance" "PurgeInstances" "RestartInstance" "CleanEntityStorage" "GetWorkItems"
    "GetOrchestrationRuntimeState" "StreamInstanceHistory" "CompleteActivityWorkItem"
    "AbandonActivityWorkItem" "CompleteOrchestrationWorkItem"
    "CompleteOrchestrationWorkItemWithExtendedSession" "AbandonOrchestrationWorkItem"
    "ReleaseOrchestrationWorkItem" "CompleteEntityWorkItem" "CompleteEntityWorkItemWithExtendedSession"
    "AbandonEntityWorkItem" "ReleaseEntityWorkItem" "Ping" "GetMetrics"
    "SkipGracefulOrchestrationTerminations" "BeginWorkerDrain"
);

const SANDBOX: &[CallRule] = &unserved!(
    "microsoft.durabletask.sandboxes.SandboxActivities":
    "ConnectSandboxActivityWorker" "DeclareSandboxWorkerProfile" "RemoveSandboxWorkerProfile"
);

/// The rules for all gRPC calls, the probes and the metrics.
pub fn all() -> impl Iterator<Item = &'static CallRule> {
    [SERVED, PEER, PAGES, BACKEND, SANDBOX].into_iter().flatten()
}

/// Finds the rule for a call of the gRPC port by its path.
#[must_use]
pub fn rpc(path: &str) -> Option<&'static CallRule> {
    let of_operators = PEER.iter().filter(|call| call.is_of_operators());
    let mut all = [SERVED, BACKEND, SANDBOX].into_iter().flatten().chain(of_operators);
    all.find(|call| call.path == path)
}

/// Finds the rule for a request of the dashboard or the REST API by the name of its call.
pub fn rule_named(name: &str) -> Option<&'static CallRule> {
    [HTTP_ONLY, SERVED, PEER].into_iter().flatten().find(|call| call.name() == name)
}

/// Finds the rule for an operator's call of the peer port by the method name.
pub(crate) fn operator(method: &str) -> Option<&'static CallRule> {
    let matches = |call: &&CallRule| call.path.strip_prefix(ADMIN) == Some(method);
    PEER.iter().find(matches)
}

/// Finds the rule for a page of the HTTP port by its path.
pub(crate) fn page(path: &str) -> Option<&'static CallRule> {
    PAGES.iter().find(|call| call.path == path)
}
