//! The public paths of `durahub`. `tests/list-public-paths` writes this file.

names!(durahub: admission, api, auth, cli, clock, config, dispatch, engine, http, node, partition, telemetry, tls);
names!(durahub::admission: pressure, throttle);
names!(durahub::admission::pressure: Capacity, Level, Pressure, ResourceKind, ResourceMonitor, Watermark, Watermarks,
    cache_share, memory_limit, request_share);
names!(durahub::admission::pressure::Level: Critical, Low, Normal);
methods!(durahub::admission::pressure::Level: refuses);
methods!(durahub::admission::pressure::Pressure: admit, is_disk_short, kept_free, level, measurement, new,
    set_memory_budget, set_node_id, set_watermarks);
names!(durahub::admission::pressure::ResourceKind: Disk, Memory);
methods!(durahub::admission::pressure::ResourceMonitor: run, start);
names!(durahub::admission::pressure::Watermark: Auto, Bytes, Percent);
methods!(durahub::admission::pressure::Watermarks: critical_bytes, level_for, low_bytes);
names!(durahub::admission::throttle: CallLimits, CallThrottle, HEADER_BYTES, RequestPermit, RequestReservation,
    ResponsePermit, ResponseReservation, Throttle, ThrottleLimits, ThrottleSettings, windows);
methods!(durahub::admission::throttle::RequestPermit: of, reserve_response);
methods!(durahub::admission::throttle::RequestReservation: of, reserve_response);
methods!(durahub::admission::throttle::ResponsePermit: pass_on, shrink_to);
methods!(durahub::admission::throttle::ResponseReservation: pass_on, shrink_to);
methods!(durahub::admission::throttle::Throttle: memory_usage, new, set);
names!(durahub::api: Api, ApiSettings, HubBacklog, NodeStopping, PortState, SEND_LIMIT, WaitCondition, WorkKind,
    WorkerInfo, WorkerStream);
methods!(durahub::api::Api: create_hub);
names!(durahub::api::PortState: Closed, Closing, Open);
names!(durahub::api::WaitCondition: Completed, Started);
methods!(durahub::api::WaitCondition: is_met_by);
names!(durahub::api::WorkKind: Activity, Entity, Turn);
names!(durahub::auth: AuditLog, AuditSubject, AuthSettings, Authorizer, CallRule, Credentials, Denial, Grant, GrantRule,
    Identity, IdentityKind, IssuersFile, JwtSettings, KeySource, Requirement, Role, SessionSettings, SetupError,
    Unauthenticated, all_calls, new_token, rpc);
methods!(durahub::auth::AuditLog: check, flush, reopen, start);
methods!(durahub::auth::AuditSubject: of, set_hub, set_instance);
methods!(durahub::auth::Authorizer: authorize, authorize_operator, authorize_page, check, identify,
    identify_with_refresh, is_open, reload, run_key_refresh, start);
methods!(durahub::auth::CallRule: name);
names!(durahub::auth::Denial: Forbidden, Unauthenticated);
methods!(durahub::auth::Grant: covers, covers_all_hubs, parse);
methods!(durahub::auth::GrantRule: parse);
methods!(durahub::auth::Identity: has_role_in, is_allowed, may_read);
names!(durahub::auth::IdentityKind: Anonymous, Certificate, Jwt, Token);
methods!(durahub::auth::IdentityKind: name);
names!(durahub::auth::KeySource: File, Url);
names!(durahub::auth::Requirement: Administer, Contribute, Identity, Node, Nothing, Observe, Operate, Read, ReadNamed,
    ReadOrWork, Unimplemented, View, Work);
names!(durahub::auth::Role: Admin, Contributor, Reader, Viewer, Worker);
methods!(durahub::auth::Role: ALL, name);
names!(durahub::auth::Unauthenticated: Invalid, Missing, NoKeys, UnknownKey);
names!(durahub::cli: main);
names!(durahub::clock: Clock, approximate, deadline, entropy, now, scheduler_now);
methods!(durahub::clock::Clock: advance, advance_to, entropy, is_movable, manual, movable, now, running_from, shift,
    sleep_until, system);
names!(durahub::config: AuditConfig, AuthConfig, AuthMode, ByteSize, Config, ConfigErrors, Flags, JwtConfig,
    LimitsConfig, LogFormat, OnNondeterminism, PeerTlsConfig, Problem, RetentionConfig, StorageConfig, TlsConfig,
    TracingConfig, UnlistedFlags);
names!(durahub::config::AuthMode: Certificate, Jwt, Token);
methods!(durahub::config::Config: changes_to_toml, restart_required, to_toml);
names!(durahub::config::LogFormat: Auto, Json, Text);
methods!(durahub::config::LogFormat: is_text);
names!(durahub::config::OnNondeterminism: Fail, Hold);
names!(durahub::dispatch: CompletionError, Dispatch, DispatchSettings, HubBacklog, LeaseTimes, NodeStopping,
    StreamRequest, WorkKind, WorkerInfo, WorkerStream);
names!(durahub::dispatch::CompletionError: Cluster, TooManyParts);
methods!(durahub::dispatch::Dispatch: application_handler, begin_drain, connect, new);
names!(durahub::dispatch::WorkKind: Activity, Entity, Turn);
names!(durahub::http: serve);
names!(durahub::node: ConfigSource, backtraces, banner, check, listen, panics, run, shutdown);
methods!(durahub::node::ConfigSource: load);
names!(durahub::node::backtraces: program_addresses);
names!(durahub::node::banner: Banner, PortSecurity);
methods!(durahub::node::banner::Banner: connection_string, text, warning);
methods!(durahub::node::banner::PortSecurity: certificate_warning);
names!(durahub::node::listen: );
names!(durahub::node::panics: abort_on_panic, install);
names!(durahub::node::shutdown: Signals);
methods!(durahub::node::shutdown::Signals: first_then_exit_on_second, listen);
names!(durahub::partition: Partitions, state_machine);
methods!(durahub::partition::Partitions: all, of);
names!(durahub::partition::state_machine: EffectListener, EngineStateMachine, EngineView, Node, Partition);
methods!(durahub::partition::state_machine::EngineStateMachine: new);
names!(durahub::telemetry: COMMIT, health, logs, metrics, rejections, spans, version_text);
names!(durahub::telemetry::health: Check, Health, Phase, Report);
methods!(durahub::telemetry::health::Health: drain, new, pass, phase, report, subscribe);
names!(durahub::telemetry::health::Phase: Draining, Ready, Starting, Unready);
names!(durahub::telemetry::logs: FLUSH_TIME, LineFormat, LogError, dropped_lines, exit, flush, print_error, set_filter,
    start);
names!(durahub::telemetry::logs::LineFormat: Json, Text);
names!(durahub::telemetry::logs::LogError: AlreadyStarted, Filter, NotStarted, Thread);
names!(durahub::telemetry::metrics: ACTIONS, ACTIONS_DROPPED, ACTIVITIES_DROPPED, ACTIVITY_TIMEOUTS, ANSWERS_IGNORED,
    BACKUP_CUT_SECONDS, BACKUP_DELETE_FAILURES, BACKUP_FAILURES, BACKUP_GAPS, BACKUP_LOG_BYTES, BACKUP_LOG_FAILURES,
    BACKUP_MOMENT_AGE, BACKUP_MOMENT_INTERVAL, BACKUP_TIMESTAMP, BUILD_INFO, CERTIFICATE_EXPIRY, CLOCK_BEHIND,
    CONNECTIONS, CONNECTIONS_REFUSED, DISK_FREE, ENTITIES_EXPIRED, HANDLERS_FAILED, HARMFUL_ITEMS, HELD_ORCHESTRATIONS,
    INSTANCES_FINISHED, INSTANCES_REMOVED, INSTANCES_STARTED, INSTANCE_SECONDS, KEYS_EVICTED, LEASES, LIMITED_ITEMS,
    LOG_LINES_DROPPED, LONGEST_RETRY, LONGEST_UNDOING, MEMORY_BUDGET, MEMORY_USED, METRICS, Metric, MetricKind, Metrics,
    MetricsError, OLDEST_READY, OVERDUE_ACTIVITIES, PARTITIONS_LED, PARTITION_UNREACHABLE, PRESSURE, READY, READY_ITEMS,
    REQUESTS, REQUESTS_WAITING, REQUEST_BYTES, REQUEST_SECONDS, RUNS, RUNS_FAILED, RUN_SECONDS, SCHEDULES_WITH_GAPS,
    SCHEDULE_RUNS_OMITTED, SEARCH_INDEX, SESSION_TURNS, SIGNALS_FAILED, SILENT_WORKERS, SPANS_DROPPED, SPANS_SENT,
    TIMER_LAG, WORKER_STREAMS, WORK_ITEMS_RETURNED, WORK_ITEMS_SENT, WORK_ITEM_WAIT);
names!(durahub::telemetry::metrics::MetricKind: Counter, Gauge, Histogram);
methods!(durahub::telemetry::metrics::Metrics: detached, install, render, run_upkeep);
names!(durahub::telemetry::metrics::MetricsError: AlreadyInstalled, Setup);
names!(durahub::telemetry::rejections: RejectedClients);
methods!(durahub::telemetry::rejections::RejectedClients: list, record);
names!(durahub::telemetry::spans: CallInfo, ExportError, ExporterHandle, Headers, ItemInfo, ItemOutcome, OpenCallSpan,
    OpenItemSpan, SpanParent, SpanRecorder, SpanSettings, read_headers);
names!(durahub::telemetry::spans::ExportError: Headers, Tls, Url);
methods!(durahub::telemetry::spans::ExporterHandle: stop);
names!(durahub::telemetry::spans::ItemOutcome: Abandoned, Committed, Ignored, LeaseExpired);
methods!(durahub::telemetry::spans::OpenCallSpan: end);
methods!(durahub::telemetry::spans::SpanParent: parse);
methods!(durahub::telemetry::spans::SpanRecorder: begin_call, begin_item, end_item, is_on, off, start);
names!(durahub::tls: Certificate, CertificateExpiry, ClientFiles, ClientTls, Connection, ConnectionInfo, Dialer, HTTP1,
    HTTP2, IncomingConnections, PeerFiles, PeerTls, PlaintextPolicy, ServerFiles, ServerTls, TlsError, accept);
methods!(durahub::tls::Certificate: names);
methods!(durahub::tls::ClientTls: load);
methods!(durahub::tls::Dialer: open);
methods!(durahub::tls::PeerTls: expiry, has_shared_name, load, reload);
names!(durahub::tls::PlaintextPolicy: Always, Loopback, Never);
methods!(durahub::tls::ServerTls: expiry, load, reload);
