//! All settings of a node. To add a setting, add a field to a struct in this file.
//!
//! ```text
//! /// The help text: the purpose of the setting, and when to change it.
//! KEY: TYPE = DEFAULT, ALLOWED VALUES;
//! ```
//!
//! The functions for allowed values are in [`allowed`](super::allowed). Options can follow, separated by commas:
//! `reload: true` when `src/node/reload.rs` applies a change to a running node, `also: Some("NAME")` for a second
//! environment variable, and `has_variable: false` for none.
//!
//! The macro `settings` creates the TOML key, the flag, the environment variable, the help text and the configuration
//! reference from the field. No key may be `port` or start with `service`: if a Service has the name `durahub`,
//! Kubernetes sets the variables `DURAHUB_PORT` and `DURAHUB_SERVICE_…` in the pods of its namespace.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use durahub_base::admission::pressure::Watermark;
use durahub_base::auth::GrantRule;
use durahub_base::telemetry::logs::LogFormat;
use durahub_base::tls::PlaintextPolicy;
use rustls_pki_types::ServerName;

use super::allowed::*;
use super::declare::{Setting, settings};
use super::values::{ByteSize, gib, kib, mib};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);
const TEN_YEARS: Duration = Duration::from_secs(315_576_000);

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

settings! {
    /// Configuration of a node. The default is a persistent single node on loopback.
    pub struct Config {
        /// Directory for the log and the state of this node. The node creates the directory when it is missing.
        data_dir: PathBuf = "./durahub-data".into(),
            checked("the path of a directory", |path: &PathBuf| !path.as_os_str().is_empty()), placeholder: "DIR";
        /// Keeps all data in memory. Use it for development and tests: the data is lost when the process ends.
        ephemeral: bool = false, any();
        /// Moves the clock to the next timer whenever no work can run. Use it to test orchestrations that wait for days.
        /// Needs the setting ephemeral.
        skip_time: bool = false, any();
        /// Like skip_time, but only while a client waits for the end of an orchestration. So a test can raise an event before
        /// a deadline. Needs the setting ephemeral.
        skip_time_while_waiting: bool = false, any();
        /// Fails a client's wait for an instance if the server holds that instance, a descendant or its
        /// handler. A test then shows the bug instead of timing out. Needs the setting ephemeral.
        fail_waits_on_hold: bool = false, any();
        /// Ends the process at once when its standard input closes. With a pipe as its input, the server of a test so ends
        /// even if the test is killed. Leave it off for containers and services, which have no input.
        exit_when_input_closes: bool = false, any();
        /// Address for SDK clients and workers (gRPC). Change it to accept connections from other machines. Port 0
        /// selects a free port.
        grpc_addr: SocketAddr = loopback(8080), any();
        /// Address for the dashboard, the REST API, metrics and health probes (HTTP). Change it to accept requests from
        /// other machines. Port 0 selects a free port.
        http_addr: SocketAddr = loopback(8082), any();
        /// Address for the other nodes of the cluster. Change it for a cluster on several machines. Port 0 selects a
        /// free port.
        peer_addr: SocketAddr = loopback(8083), any();
        /// Address that the other nodes use to connect to this node. Set it when they cannot connect to peer_addr, for
        /// example because peer_addr is 0.0.0.0. Empty: the address of this node in initial_cluster. If that list is
        /// also empty: peer_addr.
        advertise_peer: Option<String> = None,
            or("", text("HOST:PORT", "HOST:PORT with a port from 1 to 65535", is_host_and_port));
        /// States that only the nodes and their operators can reach the peer port. Whoever reaches it can then read and change
        /// all data. Without this setting or peer_tls, a node accepts no other node if it has authentication, or if peer_addr
        /// is not on loopback.
        trust_peer_network: bool = false, any();
        /// Number of this node, unique in its cluster. The number of a removed node cannot be used again. Set it on the
        /// nodes of initial_cluster. auto: the number in the data directory. For a new directory, the cluster chooses a
        /// number.
        // The maximum is below 2^53, because JSON readers round larger numbers.
        node_id: Option<u64> = None, or("auto", within(1..=(1 << 53) - 1));
        /// All nodes of a new cluster, as 1=HOST:PORT,2=HOST:PORT. Set the same list on each of them, together with
        /// node_id. The list may stay in the configuration after the first start.
        initial_cluster: BTreeMap<u64, String> = BTreeMap::new(), cluster_members();
        /// Peer addresses of a running cluster, comma separated. Set them on a new node that joins the cluster. They
        /// may stay in the configuration after the first start.
        join: Vec<String> = Vec::new(),
            without_blanks(list(text("HOST:PORT", "a list of HOST:PORT, or empty", is_host_and_port), |_| true));
        /// Failure domain of this node, such as a rack or an availability zone. Set it to distribute the replicas of
        /// each partition over the zones.
        zone: String = String::new(),
            text("NAME", "up to 64 characters A-Z a-z 0-9 - _ . /, or empty", |zone| is_name(zone, "-_./"));
        /// Number of voting replicas of each partition. A cluster with fewer nodes has fewer replicas. Raise it from 3
        /// to 5 when two nodes may fail at the same time. The number cannot change after the first start of the
        /// cluster.
        replication_factor: u32 = 3, checked("an odd number from 1 to 7", |it| [1, 3, 5, 7].contains(it));
        /// Moves all leaders away from a node whose answers or syncs are far slower than those of its peers. Set it to
        /// false on all nodes if a distant node should lead too.
        avoid_slow_nodes: bool = true, any();
        /// Number of partitions, each with its own Raft group. Raise it for a cluster with many nodes or cores. After
        /// the first start, only durahub restore --repartition can change it.
        partitions: u32 = 8, within(1..=128);
        /// Task hubs that the node creates when it starts, comma separated. Other task hubs stay as they are.
        task_hubs: Vec<String> = vec!["default".to_owned()], hub_names(), also: Some("DTS_TASK_HUB_NAMES");
        /// File of a task hub that a single node applies before it becomes ready. If the file names no task hub, it
        /// applies to the first of task_hubs. For a cluster, use durahub hub apply.
        apply: Option<PathBuf> = None, file("TOML file");
        /// Creates the schedules of the file of apply as paused, so that they start no run. Use it for tests. A
        /// schedule that exists already is not paused.
        apply_pause_schedules: bool = false, any();
        /// Lets the file of apply remove the entries that it lacks, even schedules that an app has created.
        apply_prune: bool = false, any();
        /// Confirms that the file of apply may delete data, for example with a shorter retention. Without this consent,
        /// such a file stops the start.
        apply_yes: bool = false, any();
        /// Creates a task hub when a call first uses its name, instead of answering NOT_FOUND. Use it for development
        /// and tests.
        dynamic_task_hubs: bool = false, any(), also: Some("DTS_USE_DYNAMIC_TASK_HUBS");
        /// Allows clients to create and delete task hubs. Set it to false to answer these calls with PERMISSION_DENIED.
        task_hub_calls: bool = true, any();
        /// What happens if a worker's code does not fit a history, in task hubs without their own setting. hold: the
        /// orchestration waits until the deploy is rolled back. fail: it fails.
        on_nondeterminism: OnNondeterminism = OnNondeterminism::Hold, one_of(), reload: true;
        /// Minimum level of log lines. The level can differ between modules, for example info,durahub_runtime::dispatch=debug.
        /// Use debug to find the cause of a problem.
        log_level: String = "info".to_owned(), log_filter(), reload: true, also: Some("DTS_EMULATOR_LOG_LEVEL");
        /// Format of log lines: text for people, json for log collectors. auto: text on a terminal, otherwise json.
        log_format: LogFormat = LogFormat::Auto, one_of();
        /// Size of the storage cache in MiB. Raise it when a node with many instances often reads from its disk. 0: a
        /// sixteenth of the memory budget, from 16 to 128 MiB.
        cache_mb: u64 = 0, checked("0, or a whole number from 16 to 65536", |mb| matches!(mb, 0 | 16..=65_536));
        /// Memory that this process may use. When less than a tenth of it is free, the node refuses new instances and
        /// new task hubs with RESOURCE_EXHAUSTED. auto: the memory limit of the container, or the memory of the
        /// machine.
        memory_budget: Option<ByteSize> = None, or("auto", within(mib(64)..=gib(1024))), reload: true;
        /// Number of log entries after which a partition compacts its log. Lower it to save disk space. Raise it when
        /// replicas often need a snapshot after a short interruption.
        snapshot_every: u64 = 50_000, within(100..=10_000_000);
    }
    tables {
        storage: StorageConfig,
        limits: LimitsConfig,
        retention: RetentionConfig,
        backup: BackupConfig,
        http: HttpConfig,
        tls: TlsConfig,
        peer_tls: PeerTlsConfig,
        auth: AuthConfig,
        audit: AuditConfig,
        tracing: TracingConfig,
    }
    others {
        /// Environment variables without effect, each with the reason: invalid `OTEL_*` variables without a trace
        /// collector, and unknown `DURAHUB_*` variables.
        unused: Vec<String>,
        /// Valid settings that probably do something else than their author thinks.
        warnings: Vec<String>,
    }

    /// The data directory, and the watermarks for the free space of its disk.
    pub struct StorageConfig {
        /// Free disk space below which the node refuses new instances and new task hubs with RESOURCE_EXHAUSTED. Raise
        /// it when the disk fills quickly. auto: 512MiB, or a tenth of the disk if that is less.
        low_free: Watermark = Watermark::Auto, any(), reload: true;
        /// Free disk space below which the node refuses new instances and events, sends no work items to workers and
        /// fires no timers. Results of workers, reads and deletions are still possible. auto: 128MiB, or 4% of the disk
        /// if that is less.
        critical_free: Watermark = Watermark::Auto, any(), reload: true;
        /// Has no effect, because each node moves its rows to compressed files. Remove it when all nodes run 0.1.4.
        cold_rows: bool = false, any();
    }

    /// Limits for clients and workers.
    pub struct LimitsConfig {
        /// Maximum size of a gRPC message that the node accepts. Raise it for calls with several large payloads.
        max_message_bytes: ByteSize = mib(64), within(kib(64)..=gib(1));
        /// Maximum size of a work item, and of a response with one instance or entity. Raise it for larger payloads or
        /// histories, but first raise the gRPC option max_receive_message_length of all workers and clients.
        worker_message_bytes: ByteSize = mib(4), within(mib(4)..=gib(1));
        /// Maximum length of an instance id, in characters. Keep 100 for compatibility with the managed service. From 100 on,
        /// the id of an entity may have at least 256 characters. No id may have more than 2048 bytes in UTF-8.
        max_instance_id_length: usize = 100, within(1..=1000), reload: true;
        /// Maximum size of a payload: an input, an output, a reason or the data of an event. Keep 1MiB for
        /// compatibility with the managed service.
        max_payload_bytes: ByteSize = mib(1), within(kib(1)..=gib(1)), reload: true;
        /// Maximum size of the state of an entity. Set 1MiB for compatibility with the managed service. auto: as much
        /// as a work item can carry, which is limits.worker_message_bytes minus 320KiB.
        max_entity_state_bytes: Option<ByteSize> = None, or("auto", within(kib(1)..=gib(1))), reload: true;
        /// Maximum size of the custom status of an orchestration. Lower it when clients often read the status of many
        /// instances.
        max_custom_status_bytes: ByteSize = mib(1), within(kib(1)..=gib(1)), reload: true;
        /// Maximum length of the name or version of an orchestration, an activity or an event, in characters. Raise it
        /// for existing code with longer names.
        max_name_length: usize = 1000, within(1..=10_000), reload: true;
        /// Maximum size of all tags of an orchestration or an activity, keys and values together. Raise it for
        /// applications that store more data in tags.
        max_tags_bytes: ByteSize = kib(64), within(kib(1)..=mib(1)), reload: true;
        /// Maximum number of events in the history of an orchestration; one more event makes the orchestration fail.
        /// Raise it for long orchestrations that cannot continue as new.
        max_history_events: u32 = 100_000, limit(), reload: true;
        /// Maximum size of the history of an orchestration; a larger history makes the orchestration fail. Raise it for
        /// long orchestrations that cannot continue as new.
        max_history_bytes: ByteSize = mib(64), within(kib(64)..=gib(1)), reload: true;
        /// Maximum number of external events that wait for one orchestration; the node refuses further events. Raise it
        /// for orchestrations that receive many events at once.
        max_waiting_events: u32 = 100_000, limit(), reload: true;
        /// Maximum number of activities, timers and child orchestrations that one orchestration waits for; one more
        /// makes the orchestration fail. Raise it for a larger fan-out.
        max_pending_per_instance: u32 = 100_000, limit(), reload: true;
        /// Maximum number of idempotency keys of one task hub; the node refuses further keys. Each partition has an equal
        /// share. Raise it for more events and calls within retention.idempotency_keys.
        max_idempotency_keys: u32 = 10_000_000, limit(), reload: true;
        /// Maximum size of the idempotency keys and stored answers of one task hub; the node refuses further keys. Each
        /// partition has an equal share. Raise it for large answers of entities.
        max_idempotency_bytes: ByteSize = gib(2), within(kib(1)..=gib(1024)), reload: true;
        /// Maximum size of the history in a work item. Workers request a larger history with a separate call, if they
        /// support this; JavaScript only if it does not fit. Lower it for smaller work items.
        stream_history_above: ByteSize = mib(1), within(kib(1)..=mib(3));
        /// Time that a connected worker has for one orchestrator turn. After this time, the node sends the turn to a
        /// worker again. With the default, it first does so after 15 s and doubles this time, because a result can be lost.
        /// Set another value when the replay of long histories takes longer.
        orchestrator_lease: Duration = 5 * MINUTE, within(SECOND..=7 * DAY);
        /// Time after which a batch of entity operations counts as slow. The next batches of the entity then have one
        /// operation. After five times this time, the node sends the batch again. Raise it for slow operations.
        entity_lease: Duration = 5 * MINUTE, within(SECOND..=7 * DAY);
        /// Time that a connected worker has for one activity. After this time, the node sends the activity to a worker
        /// again. Set it when activities can hang. none: no limit while the worker is connected.
        activity_lease: Option<Duration> = None, or("none", within(SECOND..=7 * DAY));
        /// Time that the node waits after a worker has lost its connection. Then the node sends the work items of this
        /// worker again. Raise it when workers need longer to connect again and send their results.
        redelivery_grace: Duration = 3 * SECOND, within(Duration::ZERO..=HOUR);
        /// Replaces limits.redelivery_grace for activities and entity batches, if it is longer. Behind a gRPC proxy, the
        /// node cannot tell a stopping worker from a dead one. Set it there to the time that workers get to stop.
        proxy_grace: Duration = Duration::ZERO, within(Duration::ZERO..=HOUR);
        /// Time for which a worker keeps its activities and entity batches after its stream has ended, while its
        /// connection is open. An item in doubt whose name has no known run time also waits for this time. Raise it for
        /// longer activities.
        live_worker_grace: Duration = 10 * MINUTE, within(Duration::ZERO..=7 * DAY);
        /// Minimum time after which an activity or entity batch is overdue. It must also have run three times as long as
        /// the recent ones of its name. After a broken connection or the loss of a node, overdue items are sent again.
        /// Raise it if run times vary.
        overdue_after: Duration = MINUTE, within(SECOND..=7 * DAY);
        /// Time that a client has to answer an HTTP/2 ping; then the node closes the connection. Raise it for workers
        /// that block their process for longer. The node finds a dead machine within about 30 s anyway.
        ping_timeout: Duration = 5 * MINUTE, within(SECOND..=DAY);
        /// Maximum number of times that the node sends an activity to a worker without receiving a result; then the
        /// activity fails. Set it when activities can end their worker, for example because they use too much memory.
        /// Planned restarts of workers and nodes count too. Above 1, a worker that another item may have ended does not count.
        max_deliveries: u32 = 0, limit(), reload: true;
        /// Time without messages after which the node sends a health ping to a worker. Lower it when a proxy closes
        /// idle connections earlier.
        // The maximum is one minute, because some SDKs close a connection after two minutes without messages (R1.28).
        health_ping: Duration = 30 * SECOND, within(SECOND..=MINUTE);
        /// Maximum time for running calls and work items to finish after SIGTERM or Ctrl-C. Keep it below the time
        /// after which the system kills the process.
        drain_timeout: Duration = 20 * SECOND, within(Duration::ZERO..=HOUR);
        /// Maximum number of client calls per second to one task hub at this node; further calls fail with
        /// RESOURCE_EXHAUSTED. Set it to protect the other task hubs. Calls of workers do not count.
        hub_calls_per_second: u32 = 0, limit(), reload: true;
        /// Maximum number of client calls in progress for one task hub at this node, including calls that wait for an
        /// instance. Set it to protect the other task hubs.
        hub_calls_in_flight: u32 = 0, limit(), reload: true;
        /// Maximum number of client calls per second on one connection; further calls fail with RESOURCE_EXHAUSTED. Set
        /// it to protect the other clients. Calls of workers do not count.
        connection_calls_per_second: u32 = 0, limit(), reload: true;
        /// Maximum number of client calls in progress on one connection, including calls that wait for an instance. Set
        /// it to protect the other clients.
        connection_calls_in_flight: u32 = 0, limit(), reload: true;
        /// Maximum number of open HTTP/2 streams on one connection. Raise it for clients with more calls at the same
        /// time.
        connection_streams: u32 = 1000, within(10..=100_000);
        /// Maximum total size of the responses that a client has not read yet on one connection; further calls wait.
        /// Lower it to save memory when many clients read slowly. Open connections keep their old limit.
        connection_unread_bytes: ByteSize = mib(32), within(mib(4)..=gib(1)), reload: true;
        /// Memory for the requests that this node receives and processes at the same time. Further requests wait, or
        /// fail with RESOURCE_EXHAUSTED. auto: a quarter of the memory budget, from 32MiB to 2GiB.
        request_bytes: Option<ByteSize> = None, or("auto", within(mib(4)..=gib(64))), reload: true;
        /// Memory for the requests of one connection at the same time; further requests wait. auto: an eighth of
        /// limits.request_bytes, from 4MiB to 128MiB. Open connections keep their old limit.
        connection_request_bytes: Option<ByteSize> = None, or("auto", within(mib(1)..=gib(1))), reload: true;
        /// Maximum time without progress while the node receives a request; after this time, the call fails with
        /// DEADLINE_EXCEEDED. Raise it for clients with slow connections.
        request_time: Duration = 30 * SECOND, within(SECOND..=HOUR), reload: true;
        /// Maximum number of open connections at the gRPC port and at the HTTP port, counted separately. The gRPC port
        /// refuses further connections, and the HTTP port closes its oldest connection instead. Raise it for more
        /// clients and workers. The number is lower if this process may open too few files (ulimit -Hn).
        connections: u32 = 10_000, limit(), reload: true;
        /// Maximum number of open connections from one IP address (IPv6: from one /64 network). The limit applies
        /// separately to the gRPC port and the HTTP port. Raise it when many clients share an address, such as that of
        /// a proxy.
        connections_per_address: u32 = 2_000, limit(), reload: true;
    }

    /// Time for which the server keeps ended instances, by their final status. `None` keeps them forever.
    pub struct RetentionConfig {
        /// Time for which completed instances are kept, if their task hub has no retention of its own. Set it to save
        /// disk space. Use the same value on all nodes. off: forever.
        completed: Option<Duration> = None, or("off", within(SECOND..=TEN_YEARS)), reload: true;
        /// Time for which failed instances are kept, if their task hub has no retention of its own. Set it to save disk
        /// space. Use the same value on all nodes. off: forever.
        failed: Option<Duration> = None, or("off", within(SECOND..=TEN_YEARS)), reload: true;
        /// Time for which terminated instances are kept, if their task hub has no retention of its own. Set it to save
        /// disk space. Use the same value on all nodes. off: forever.
        terminated: Option<Duration> = None, or("off", within(SECOND..=TEN_YEARS)), reload: true;
        /// Time for which an idempotency key is kept, together with its answer. Set it for senders that repeat a request
        /// after more than four days. auto: four days, but a key older than 24 hours is deleted if a new one has no room.
        idempotency_keys: Duration = Duration::ZERO, or_zero("auto", within(SECOND..=TEN_YEARS)), reload: true;
    }

    /// Scheduled backups, and the restore at the first start.
    pub struct BackupConfig {
        /// Location for scheduled backups: a directory that all nodes share, or a bucket. The AWS_*, AZURE_* or GOOGLE_* variables
        /// contain the credentials of a bucket. Use the same value on all nodes. Empty: no scheduled backups.
        to: Option<String> = None, or("", backup_location());
        /// Time between two scheduled backups. Each contains all data. Without backup.continuous, a restore loses the work
        /// after the last one.
        every: Duration = HOUR, within(SECOND..=366 * DAY);
        /// Also stores all changes between the scheduled backups, with a restore point at this interval (point-in-time recovery). A lost
        /// disk then loses about this much work. Use the same value on all nodes.
        continuous: Option<Duration> = None, or("off", within(SECOND..=HOUR));
        /// Number of scheduled backups that remain in backup.to; the node deletes older ones. The node never deletes
        /// other backups, such as those of durahub backup or of another cluster.
        keep: u32 = 24, within(1..=10_000);
        /// Public keys of age for which all backups are encrypted, comma separated. Each of their secret keys can restore
        /// a backup. Use the same value on all nodes. Empty: backups are not encrypted.
        encrypt_to: Vec<String> = Vec::new(), public_keys();
        /// Backup that a node of a new cluster restores at its first start, as with durahub restore. Set it where you
        /// cannot run a command before the start, for example in Kubernetes. A node that has data or joins a cluster
        /// ignores it.
        restore_from: Option<String> = None, or("", backup_location());
        /// Time to which backup.restore_from returns, as with durahub restore --at. Empty: the newest state.
        restore_at: Option<String> = None, or("", fixed_time());
        /// Number of partitions for the restore, as with durahub restore --repartition. Set partitions to the same
        /// number. 0: the number of the backup.
        restore_repartition: u32 = 0, within(0..=128), has_variable: false;
        /// Task hubs that the restore includes, as with durahub restore --only-task-hub. Empty: all task hubs.
        restore_only_task_hubs: Vec<String> = Vec::new(), hub_names_or_empty(), has_variable: false;
        /// Freezes all task hubs during the restore, as with durahub restore --frozen. Use the same value on all nodes.
        restore_frozen: bool = false, any(), has_variable: false;
        /// Secret key of an encrypted backup, as age-keygen writes it. Only a restore reads this file.
        secret_key_file: Option<PathBuf> = None, file("key file");
    }

    /// The dashboard and the REST API.
    pub struct HttpConfig {
        /// Serves the dashboard and the REST API. Set it to false if the HTTP port must offer only metrics and probes.
        dashboard: bool = true, any();
        /// Address under which browsers reach the HTTP port, including the path of a proxy. Set it behind a proxy, and
        /// for auth.oidc. Without authentication, the dashboard refuses all other host names that contain a dot.
        public_url: Option<String> = None, or("", text("URL", "http://HOST/PATH or https://HOST/PATH", is_site_url));
        /// Web sites that may show the dashboard in a frame, comma separated. Set them to embed it in a portal.
        frame_ancestors: Vec<String> = Vec::new(),
            list(text("URLS", "a list of http://HOST or https://HOST, or empty", is_site_url), are_different);
    }

    /// TLS for clients and workers, at the gRPC and HTTP ports.
    pub struct TlsConfig {
        /// Certificate that this node presents to clients (PEM). The same file contains the certificates that signed
        /// it. Set it with tls.key_file to turn on TLS at the gRPC and HTTP ports. The node reads the file again when
        /// it changes.
        cert_file: Option<PathBuf> = None, file("PEM file");
        /// Private key of tls.cert_file (PEM). The node reads the file again when it changes.
        key_file: Option<PathBuf> = None, file("PEM file");
        /// CA certificates that sign the certificates of clients (PEM). Set it for auth.mode certificate. Clients
        /// without a certificate can still connect and authenticate in another way.
        client_ca_file: Option<PathBuf> = None, file("PEM file");
        /// Whether the node accepts connections without TLS when TLS is on: only from this machine (loopback), never,
        /// or always. Use always only until all clients have changed to TLS.
        plaintext: PlaintextPolicy = PlaintextPolicy::Loopback, one_of();
        /// Uses TLS at the HTTP port when the gRPC port uses TLS. Set it to false for probes and scrapers without TLS.
        http: bool = true, any();
    }

    /// Mutual TLS between nodes, at the peer port. It is on when all three files are set.
    pub struct PeerTlsConfig {
        /// Certificate that this node presents to other nodes (PEM). It must be valid for servers and for clients. Set
        /// it with peer_tls.key_file and peer_tls.ca_file on all nodes to turn on mutual TLS at the peer port.
        cert_file: Option<PathBuf> = None, file("PEM file");
        /// Private key of peer_tls.cert_file (PEM).
        key_file: Option<PathBuf> = None, file("PEM file");
        /// CA certificates that sign the certificates of the nodes (PEM). The peer port trusts no other CAs.
        ca_file: Option<PathBuf> = None, file("PEM file");
        /// Name that the certificate of every node must contain. Set it when the certificates do not contain the hosts
        /// of the peer addresses. Empty: the certificate of each node must contain the host of its own peer address.
        name: Option<String> = None,
            or("", text("NAME", "a DNS name or an IP address", |name| ServerName::try_from(name).is_ok()));
    }

    /// Authentication and authorization.
    pub struct AuthConfig {
        /// Ways to authenticate, comma separated: token (auth.tokens_file), jwt (auth.jwt), certificate
        /// (tls.client_ca_file). none: all callers may do everything. Empty: like none, but the node starts only if
        /// its ports for clients are on loopback.
        mode: Option<Vec<AuthMode>> = None, or("", none_or(list(one_of(), are_different)));
        /// File with static tokens (TOML), each with its name, hash, grants and expiry time. Create an entry with
        /// durahub token new. The node reads the file again when it changes.
        tokens_file: Option<PathBuf> = None, file("TOML file");
        /// Roles of callers, comma separated. NAME=ROLE@HUB gives a role to a caller. NAME is the name of a token, a
        /// JWT subject or a name in a certificate. claim.CLAIM:VALUE=ROLE@HUB gives a role to all JWTs with this claim.
        /// The roles are viewer, reader, worker, contributor and admin. Hub * means all task hubs.
        grants: Vec<String> = Vec::new(),
            list(
                text("GRANTS", "a list of WHO=ROLE@HUB, or empty", |it| GrantRule::parse(it).is_some()),
                are_different,
            );
        /// File with additional grants (TOML), in an array with the name grants. Use it to change grants while the node
        /// runs: the node reads the file again when it changes.
        grants_file: Option<PathBuf> = None, file("TOML file");
        /// Serves /metrics without authentication, for scrapers that cannot authenticate. Health probes never need
        /// authentication.
        open_metrics: bool = false, any();
    }
    tables {
        jwt: JwtConfig,
        oidc: OidcConfig,
    }

    /// Validation of JSON Web Tokens.
    pub struct JwtConfig {
        /// File with the public keys of the issuer (JSON Web Key Set). Use it when the node cannot reach the issuer.
        /// The node reads the file again when it changes.
        jwks_file: Option<PathBuf> = None, file("JSON file");
        /// URL of the public keys of the issuer (JSON Web Key Set). The node requests them when it starts, after each
        /// auth.jwt.jwks_refresh, and when a token has an unknown key.
        jwks_url: Option<String> = None,
            or("", text("URL", "an https:// URL (http:// on this machine only)", is_secure_url));
        /// CA certificates for the connection to auth.jwt.jwks_url (PEM). Set it if the server uses a private CA.
        /// Empty: the CAs that this machine trusts.
        jwks_ca_file: Option<PathBuf> = None, file("PEM file");
        /// Time between two requests to auth.jwt.jwks_url. Lower it when withdrawn keys must become invalid earlier.
        jwks_refresh: Duration = 5 * MINUTE, within(SECOND..=DAY);
        /// Issuer that every token must have (claim iss). Set it for auth.mode jwt.
        issuer: String = String::new(), text("TEXT", "a text, or empty", |_| true);
        /// Accepted audiences, comma separated: every token must have one of them (claim aud). Set them for auth.mode
        /// jwt.
        audience: Vec<String> = Vec::new(),
            list(text("TEXTS", "a list of texts, or empty", is_filled), are_different);
        /// Maximum difference between the clocks of the issuer and this node. Raise it when the node refuses new tokens
        /// because they are not valid yet.
        clock_skew: Duration = MINUTE, within(Duration::ZERO..=10 * MINUTE);
        /// JWT claim that contains the name of the caller. Grants and the audit log use this name. With a list such
        /// as email,sub, the first claim that a token has counts.
        name_claim: String = "sub".to_owned(), text("CLAIM", "the name of a claim, or several with commas", is_filled);
        /// File with further issuers (TOML), each with its own keys, audience and grants. Use it when workers and people
        /// have different issuers. The node reads the file again when it changes.
        issuers_file: Option<PathBuf> = None, file("TOML file");
    }

    /// Login to the dashboard with OpenID Connect, at auth.jwt.issuer.
    pub struct OidcConfig {
        /// Client id of the dashboard at auth.jwt.issuer. Set it to offer single sign-on, and add it to
        /// auth.jwt.audience. The redirect URL is http.public_url followed by /login/callback.
        client_id: Option<String> = None, or("", text("TEXT", "a text", is_filled));
        /// File with the client secret. The node reads the file for each login. Empty: the client has no secret.
        client_secret_file: Option<PathBuf> = None, file("file");
        /// Scopes of a login, comma separated. Add the scopes that the claims in auth.grants need.
        scopes: Vec<String> = ["openid", "profile", "email"].map(String::from).into(),
            list(text("SCOPES", "a list of scopes with openid", is_filled), |all| all.iter().any(|it| it == "openid"));
        /// File with a random secret of at least 32 bytes, the same on all nodes. With it, a login has a small cookie and
        /// lasts for auth.oidc.session_time. A new secret ends all logins. Empty: the cookie contains the ID token.
        session_key_file: Option<PathBuf> = None, file("file");
        /// Length of a login with auth.oidc.session_key_file. Changes at the issuer act only after this time.
        session_time: Duration = 8 * HOUR, within(MINUTE..=30 * DAY);
    }

    /// The audit log.
    pub struct AuditConfig {
        /// File for the audit log. The log contains one JSON line for each refused call, and for each call that changes
        /// task hubs, instances or the cluster. SIGHUP opens the file again, for log rotation. The value - is standard
        /// output. Empty: no audit log.
        file: Option<PathBuf> = None, file("file (- is standard output)");
    }

    /// Export of traces to a collector.
    pub struct TracingConfig {
        /// URL of a collector of traces (OTLP over gRPC). Set it to see the calls and work items of this node in the
        /// traces of the SDKs. Empty: the node records no traces.
        endpoint: Option<String> = None,
            or("", text("URL", "http://HOST:PORT or https://HOST:PORT", is_collector_url)),
            also: Some("OTEL_EXPORTER_OTLP_ENDPOINT");
        /// CA certificates for the connection to an https collector (PEM). Set it if the collector uses a private CA.
        /// Empty: the CAs that this machine trusts.
        ca_file: Option<PathBuf> = None, file("PEM file");
        /// File with headers for the trace collector, such as an API key, with NAME: VALUE on each line. The node reads
        /// the file for each request, so the key can be replaced at any time.
        headers_file: Option<PathBuf> = None, file("file");
        /// Share of the traces that are sent to the collector. Lower it to reduce the load on the collector. Use the
        /// same value on all nodes. If a trace begins in an SDK, the SDK decides instead.
        sampling_ratio: f64 = 1.0, within(0.0..=1.0);
        /// Name of this server in traces (service.name). Change it to distinguish several clusters.
        service_name: String = "durahub".to_owned(), text("NAME", "a name", is_filled),
            also: Some("OTEL_SERVICE_NAME");
        /// Attributes of this server in traces, comma separated, such as deployment.environment.name=test. Set them to
        /// filter traces by environment or region.
        resource_attributes: BTreeMap<String, String> = BTreeMap::new(),
            pairs("ATTRIBUTES", "a list of KEY=VALUE with different keys, or empty", |it| !it.contains_key("")),
            also: Some("OTEL_RESOURCE_ATTRIBUTES");
    }
}

/// What happens to an orchestration after a non-determinism error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OnNondeterminism {
    /// It fails.
    Fail,
    /// It stays running, and its turn is tried again.
    Hold,
}

/// A way to authenticate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum AuthMode {
    /// A static token, stored as its hash.
    Token,
    /// A signed JSON Web Token.
    Jwt,
    /// The certificate of the connection.
    Certificate,
}
