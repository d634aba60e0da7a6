//! Maps the configuration to the settings of each module.

use std::net::SocketAddr;
use std::time::Duration;

use durahub_api::{ApiSettings, FRAMING_BYTES};
use durahub_base::admission::pressure::{self, Pressure, ResourceKind, Watermarks};
use durahub_base::admission::throttle::{CallThrottle, ThrottleSettings};
use durahub_base::auth::oidc::OidcSettings;
use durahub_base::telemetry::spans::{SpanRecorder, SpanSettings};
use durahub_cluster::{NodeConfig, StampSource, Storage};
use durahub_engine as engine;
use durahub_http::HttpSettings;
use durahub_runtime::dispatch::{DispatchSettings, LeaseTimes};
use durahub_runtime::policy::{InstancePolicy, MessageSizes, PolicyHandle, Retention};

use crate::config::{Config, LimitsConfig, OnNondeterminism, PEER_CHOICES};

/// The cache for long histories gets this fraction of the memory budget.
const HISTORY_DIVISOR: u64 = 16;
/// If `limits.connection_request_bytes` is `auto`, the limit is an eighth of `limits.request_bytes`, but at least 4 MiB
/// and at most 128 MiB.
const CONNECTION_SHARE: usize = 8;
const CONNECTION_MIN: usize = 4 << 20;
const CONNECTION_MAX: usize = 128 << 20;

/// A replicated command contains the message of a client and additional data. The additional data may have this size,
/// in bytes.
const COMMAND_OVERHEAD: usize = 1 << 20;

/// With the default of `limits.orchestrator_lease`, a turn without a result is first sent again after this time.
const FIRST_TURN_LEASE: Duration = Duration::from_secs(15);

/// Returns the cluster settings of a node. `peer` is the address of its open peer port. Other nodes connect to this
/// address if the configuration contains no other address.
pub(crate) fn cluster_settings(
    config: &Config,
    peer: SocketAddr,
    stamp: StampSource,
) -> NodeConfig {
    let storage = match config.ephemeral {
        true => Storage::Memory,
        false => Storage::Directory(config.data_dir.clone()),
    };
    let id = config.node_id.unwrap_or(0);
    let mut settings = NodeConfig::new(id, storage, config.partitions, stamp);
    settings.cache_bytes = match config.cache_mb {
        0 => pressure::cache_share(memory_budget(config)),
        mb => mb << 20,
    };
    let options = &mut settings.options;
    let advertised = config.advertise_peer.as_ref().or_else(|| config.initial_cluster.get(&id));
    options.peer_address = advertised.cloned().unwrap_or_else(|| peer.to_string());
    options.initial_members = config.initial_cluster.clone();
    options.join = config.join.clone();
    options.peer_refusal = (!config.accepts_peers()).then_some(PEER_CHOICES);
    options.archives_logs = config.backup.continuous.is_some();
    options.archive_interval = config.backup.continuous.unwrap_or_default();
    options.backup_keys = config.backup.encrypt_to.clone();
    options.zone = config.zone.clone();
    options.replication_factor = config.replication_factor;
    options.avoids_slow_nodes = config.avoid_slow_nodes;
    // The node itself needs the other half. Its memory budget does not limit the page cache.
    options.check_progress.set_page_cache_bytes(pressure::memory_limit().map(|bytes| bytes / 2));
    options.cold_tables = engine::state::COLD_TABLES;
    options.cold_move_bytes = test_move_bytes().unwrap_or(options.cold_move_bytes);
    options.snapshot_every = config.snapshot_every;
    options.keep_entries = config.snapshot_every / 5;
    options.limits.command_bytes = config.limits.max_message_bytes.0 + COMMAND_OVERHEAD;
    settings
}

/// With this variable, tests get many moves and merges of cold rows from little data. It is no setting for users.
fn test_move_bytes() -> Option<u64> {
    std::env::var("TEST_COLD_MOVE_BYTES").ok()?.parse().ok().filter(|bytes| *bytes >= 1024)
}

pub(crate) fn dispatch_settings(
    config: &Config,
    policy: PolicyHandle,
    spans: SpanRecorder,
) -> DispatchSettings {
    let limits = &config.limits;
    let is_default = limits.orchestrator_lease == LimitsConfig::default().orchestrator_lease;
    DispatchSettings {
        leases: LeaseTimes {
            turn: limits.orchestrator_lease,
            first_turn: is_default.then_some(FIRST_TURN_LEASE),
            entity: limits.entity_lease,
            activity: limits.activity_lease,
            grace: limits.redelivery_grace,
            proxy_grace: limits.proxy_grace,
            live_worker: limits.live_worker_grace,
            overdue: limits.overdue_after,
        },
        health_ping: limits.health_ping,
        item_bytes: limits.worker_message_bytes.0 - FRAMING_BYTES,
        stream_history_above: limits.stream_history_above.0,
        history_cache_bytes: (memory_budget(config).unwrap_or(1 << 30) / HISTORY_DIVISOR) as usize,
        policy,
        spans,
    }
}

/// Returns the size limits and retention times of instances. `message_bytes` is the maximum size of a message at the
/// gRPC port. This limit changes only with a restart.
pub(crate) fn instance_policy(config: &Config, message_bytes: usize) -> InstancePolicy {
    let (limits, retention) = (&config.limits, &config.retention);
    InstancePolicy {
        limits: MessageSizes {
            engine: engine::InstanceSizes {
                history_events: limits.max_history_events,
                history_bytes: limits.max_history_bytes.0 as u64,
                waiting_events: limits.max_waiting_events,
                pending: limits.max_pending_per_instance,
            },
            payload_bytes: limits.max_payload_bytes.0,
            entity_state_bytes: limits.max_entity_state_bytes.map_or(usize::MAX, |size| size.0),
            custom_status_bytes: limits.max_custom_status_bytes.0,
            name_length: limits.max_name_length,
            tags_bytes: limits.max_tags_bytes.0,
            completion_bytes: message_bytes,
        },
        instance_id_length: limits.max_instance_id_length,
        max_deliveries: limits.max_deliveries,
        holds_nondeterminism: config.on_nondeterminism == OnNondeterminism::Hold,
        keys: durahub_runtime::policy::KeyPolicy {
            lifetime: retention.idempotency_keys,
            count: limits.max_idempotency_keys.into(),
            bytes: limits.max_idempotency_bytes.0 as u64,
        },
        retention: Retention {
            completed: retention.completed,
            failed: retention.failed,
            terminated: retention.terminated,
        },
    }
}

pub(crate) fn api_settings(
    config: &Config,
    policy: PolicyHandle,
    spans: SpanRecorder,
) -> ApiSettings {
    ApiSettings {
        message_bytes: config.limits.max_message_bytes.0,
        send_bytes: config.limits.worker_message_bytes.0 - FRAMING_BYTES,
        dynamic_hubs: config.dynamic_task_hubs,
        policy,
        hub_calls: config.task_hub_calls,
        spans,
    }
}

/// Returns the settings of the HTTP port. `grpc` is the address of the open gRPC port.
pub(crate) fn http_settings(config: &Config, grpc: SocketAddr) -> HttpSettings {
    let has_tls = config.tls.cert_file.is_some();
    HttpSettings {
        dashboard: config.http.dashboard,
        public_url: config.http.public_url.as_ref().and_then(|url| url.parse().ok()),
        frame_ancestors: config.http.frame_ancestors.clone(),
        has_tls: has_tls && config.tls.http,
        grpc_has_tls: has_tls,
        grpc_port: grpc.port(),
    }
}

/// Returns the settings of the login with OpenID Connect. `None` if no client id is configured.
pub(crate) fn oidc_settings(config: &Config) -> Option<OidcSettings> {
    let (oidc, jwt) = (&config.auth.oidc, &config.auth.jwt);
    Some(OidcSettings {
        issuer: jwt.issuer.clone(),
        client_id: oidc.client_id.clone()?,
        client_secret_file: oidc.client_secret_file.clone(),
        scopes: oidc.scopes.clone(),
        ca: jwt.jwks_ca_file.clone(),
        redirect_url: format!(
            "{}/login/callback",
            config.http.public_url.as_ref()?.trim_end_matches('/')
        ),
    })
}

/// Settings for the export of spans. `None` if no collector is configured.
pub(crate) fn spans_settings(config: &Config, node: u64) -> Option<SpanSettings> {
    let tracing = &config.tracing;
    Some(SpanSettings {
        endpoint: tracing.endpoint.clone()?,
        ca_file: tracing.ca_file.clone(),
        headers_file: tracing.headers_file.clone(),
        sampling_ratio: tracing.sampling_ratio,
        service_name: tracing.service_name.clone(),
        resource: tracing.resource_attributes.clone(),
        node,
    })
}

/// Limits for the calls and the request memory of task hubs and connections.
pub(crate) fn throttle_settings(config: &Config) -> ThrottleSettings {
    let limits = &config.limits;
    let connection_bytes = limits.connection_request_bytes.map(|size| size.0);
    let bytes = limits.request_bytes.map_or_else(
        || pressure::request_share(memory_budget(config)).max(connection_bytes.unwrap_or(0)),
        |size| size.0,
    );
    let calls = |per_second, in_flight| CallThrottle { per_second, in_flight };
    ThrottleSettings {
        hub: calls(limits.hub_calls_per_second, limits.hub_calls_in_flight),
        connection: calls(limits.connection_calls_per_second, limits.connection_calls_in_flight),
        unread_bytes: limits.connection_unread_bytes.0,
        request_bytes: bytes,
        connection_request_bytes: connection_bytes
            .unwrap_or_else(|| (bytes / CONNECTION_SHARE).clamp(CONNECTION_MIN, CONNECTION_MAX)),
        message_bytes: limits.max_message_bytes.0,
        request_time: limits.request_time,
    }
}

/// Sets the watermarks for free disk space, and the memory budget.
pub(crate) fn configure_pressure(pressure: &Pressure, config: &Config) {
    let (low, critical) = (config.storage.low_free, config.storage.critical_free);
    pressure.set_watermarks(ResourceKind::Disk, Watermarks { low, critical });
    pressure.set_memory_budget(memory_budget(config));
}

/// Memory in bytes that the process may use. `None` if neither the configuration nor the system sets a limit.
fn memory_budget(config: &Config) -> Option<u64> {
    config.memory_budget.map(|size| size.0 as u64).or_else(pressure::memory_limit)
}
