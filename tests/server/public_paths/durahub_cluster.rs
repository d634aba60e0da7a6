//! The public paths of `durahub_cluster`. `tests/list-public-paths` writes this file.

names!(durahub_cluster: AdmissionCheck, AdmissionClass, ApplicationHandler, ApplyOutcome, Changes, Error,
    FAULT_EXIT_CODE, FaultHook, GroupId, Leadership, MessageChannel, Node, NodeConfig, NodeIdentity, Options, Partition,
    PeerClient, Progress, Reachability, Refusal, Rows, Stamp, StampSource, StartError, StateMachine, Storage, admin,
    admission, backup, config, error, host, machine, metrics, net, node, partition, peer, placement, transport);
names!(durahub_cluster::AdmissionClass: Always, Deletion, Growth, NewWork);
names!(durahub_cluster::Error: NotLeader, Refused, Stopping, TooLarge, Unavailable);
methods!(durahub_cluster::GroupId: METADATA);
names!(durahub_cluster::Leadership: Follower, Leader);
methods!(durahub_cluster::MessageChannel: pair);
methods!(durahub_cluster::NodeConfig: new);
methods!(durahub_cluster::PeerClient: members, node, open_channel, request);
names!(durahub_cluster::StartError: Broken, Damaged, Folder, Full, Group, Identity, InUse, Incomplete, NewerFormat,
    NoMember, NotEmpty, OtherCluster, OtherNode, OtherPartitions, Refused, SecondProcess, Setting, UnfinishedRestore);
names!(durahub_cluster::Storage: Folder, Memory);
names!(durahub_cluster::admin: AdminAuthorizer, AdminClient, AdminError, AdminGrpcService, AdminService, AllowAll,
    messages);
methods!(durahub_cluster::admin::AdminClient: add_node, backup, compact, drain, new, remove_node, status,
    transfer_leader);
names!(durahub_cluster::admin::AdminError: Denied, Refused, Unavailable);
methods!(durahub_cluster::admin::AdminGrpcService: server);
names!(durahub_cluster::admission: AdmissionCheck, AdmissionClass, Refusal);
names!(durahub_cluster::admission::AdmissionClass: Always, Deletion, Growth, NewWork);
names!(durahub_cluster::backup: BackupStream, SnapshotBody, rearrange, restore);
names!(durahub_cluster::backup::SnapshotBody: File, Live, Memory);
methods!(durahub_cluster::backup::SnapshotBody: open);
names!(durahub_cluster::backup::rearrange: MergedRows, NewGroups);
methods!(durahub_cluster::backup::rearrange::MergedRows: next_row, open);
methods!(durahub_cluster::backup::rearrange::NewGroups: add_row, new);
names!(durahub_cluster::backup::restore: Restore, RestorePoint);
methods!(durahub_cluster::backup::restore::Restore: begin, finish, load_group, temporary_file);
names!(durahub_cluster::config: BatchLimits, BatchSizes, EXPELLED_EXIT_CODE, NodeConfig, Options, PARTITIONS_LIMIT,
    StampSource, Storage);
methods!(durahub_cluster::config::NodeConfig: new);
names!(durahub_cluster::config::Storage: Folder, Memory);
names!(durahub_cluster::error: Error, StartError);
names!(durahub_cluster::error::Error: NotLeader, Refused, Stopping, TooLarge, Unavailable);
names!(durahub_cluster::error::StartError: Broken, Damaged, Folder, Full, Group, Identity, InUse, Incomplete,
    NewerFormat, NoMember, NotEmpty, OtherCluster, OtherNode, OtherPartitions, Refused, SecondProcess, Setting,
    UnfinishedRestore);
names!(durahub_cluster::host: spawn_blocking);
names!(durahub_cluster::machine: ApplyOutcome, Changes, GroupId, Rows, Stamp, StateMachine);
methods!(durahub_cluster::machine::GroupId: METADATA);
names!(durahub_cluster::metrics: describe);
names!(durahub_cluster::net: Connection, ConnectionLimiter, ConnectionLimits, ConnectionThrottle, IncomingConnections,
    LimitReached, MaxConnections, accept);
methods!(durahub_cluster::net::ConnectionLimiter: open_connections, set_limits, try_acquire);
methods!(durahub_cluster::net::ConnectionThrottle: open_connections, set_limits, try_acquire);
names!(durahub_cluster::net::LimitReached: Address, Total);
names!(durahub_cluster::node: Node, data_dir, join);
names!(durahub_cluster::node::data_dir: FORMAT, NodeIdentity, has_node, set_cluster_id);
names!(durahub_cluster::node::join: );
names!(durahub_cluster::partition: Partition, leader_search);
names!(durahub_cluster::partition::leader_search: REQUEST_SEARCH_TIMEOUT, RESPONSE_TIMEOUT, Repetition);
names!(durahub_cluster::partition::leader_search::Repetition: Forbidden, Read, UntilKnown);
names!(durahub_cluster::peer: Call, ExpelledHook, GreetingCheck, GreetingError, IncomingSnapshot, Method, NoPeers, Peer,
    PeerError, PeerService, SnapshotBody, SnapshotCall, Transport, address_book, application, certificate);
names!(durahub_cluster::peer::GreetingError: Expelled, Mismatch, NotNow);
methods!(durahub_cluster::peer::IncomingSnapshot: receive);
names!(durahub_cluster::peer::PeerError: Failed, Lost, Timeout, Unreachable);
methods!(durahub_cluster::peer::PeerError: is_unsent, reason);
names!(durahub_cluster::peer::SnapshotBody: File, Live, Memory);
methods!(durahub_cluster::peer::SnapshotBody: open);
names!(durahub_cluster::peer::address_book: AddressBook);
methods!(durahub_cluster::peer::address_book::AddressBook: pin);
names!(durahub_cluster::peer::application: ApplicationHandler, MessageChannel, PeerClient);
methods!(durahub_cluster::peer::application::MessageChannel: pair);
methods!(durahub_cluster::peer::application::PeerClient: members, node, open_channel, request);
names!(durahub_cluster::peer::certificate: PeerCertificate, PeerInfo);
names!(durahub_cluster::placement: partition_of);
names!(durahub_cluster::transport: GrpcTransport, PROTOCOL, PeerSecurity, PeerServer, PeerStream, Unencrypted);
methods!(durahub_cluster::transport::GrpcTransport: new);
methods!(durahub_cluster::transport::PeerServer: start, stop);
