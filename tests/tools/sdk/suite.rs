//! The list of SDK programs, their execution, and the server for them.
//!
//! Each program runs against one node and against three nodes behind a load balancer. It has its own task hub, so the
//! tests that run at the same time share their servers.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, Output};
use std::sync::{Arc, Weak};

use harness::TestServer;
use harness::nodes::{Cluster, ClusterOptions};
use harness::server::ServerOptions;
use harness::wait::{blocking, output, output_time};
use parking_lot::Mutex;

use crate::sdks::{PROGRAM_LIMIT, Sdk};

/// The program that is not in the list below, because it needs its own server. `server_killed.rs` runs it.
pub(crate) const SERVER_KILLED: &str = "server_killed";

/// Creates a test for each program, a test that the list is complete, and the list of task hubs.
macro_rules! programs {
    ($($sdk:ident { $($program:ident)* })*) => {
        /// The task hubs of all programs, and `default` for the SDKs that name no hub (R1.8).
        fn hubs() -> Vec<String> {
            let own = [$($(hub(stringify!($sdk), stringify!($program)),)*)*];
            std::iter::once("default".to_owned()).chain(own).collect()
        }

        $(mod $sdk {
            use crate::sdks::Sdk;

            mod one_node {
                $(#[test]
                fn $program() {
                    super::super::run(&super::Sdk::$sdk(), stringify!($program), false);
                })*
            }

            mod three_nodes {
                $(#[test]
                fn $program() {
                    super::super::run(&super::Sdk::$sdk(), stringify!($program), true);
                })*
            }

            #[test]
            fn every_program_has_a_test() {
                let tests = [$(stringify!($program)),*];
                super::check_list(&Sdk::$sdk(), &tests);
            }
        })*
    };
}

programs! {
    python {
        chain fan_out retry falsy large_payload oversize_history
        event_or_timer timers continue_as_new inbox scheduled_start
        suspend_resume terminate custom_status id_reuse tags_and_version
        concurrent_workers worker_killed
        queries purges task_hubs
        sub_orchestrations sub_orchestration_failure events_between terminate_tree rewind restart
        entity_operations entity_failures entity_locks entity_delays entity_actions entity_queries schedules history_export
        unknown_hub base_sdk
    }
    javascript {
        chain fan_out retry falsy large_payload
        event_or_timer timers continue_as_new inbox scheduled_start
        suspend_resume terminate custom_status id_reuse tags_and_version
        concurrent_workers worker_killed
        queries purges
        sub_orchestrations sub_orchestration_failure events_between terminate_tree rewind restart
        entity_operations entity_failures entity_locks entity_delays entity_actions
        unknown_hub
    }
    java {
        chain fan_out retry event_or_timer sub_orchestrations terminate
        inbox busy_worker late_worker worker_killed
    }
    go {
        chain fan_out retry event_or_timer sub_orchestrations terminate
        continue_as_new inbox suspend_resume worker_killed
    }
    dotnet {
        chain retry event_or_timer sub_orchestrations terminate continue_as_new inbox entity_locks
        split_completion streamed_history rejected_version worker_killed
    }
}

fn hub(sdk: &str, program: &str) -> String {
    format!("{sdk}-{program}").replace('_', "-")
}

/// Runs one program. If it fails, the test shows its output and the end of the server's log.
fn run(sdk: &Sdk, program: &str, has_three_nodes: bool) {
    sdk.install();
    run_on(sdk, program, &Server::shared(has_three_nodes), &[]);
}

/// Runs a program against the given server, with more environment variables.
pub(crate) fn run_on(sdk: &Sdk, program: &str, server: &Server, variables: &[(&str, String)]) {
    let mut command = sdk.programs();
    command.envs(variables.iter().map(|(name, value)| (name, value)));
    command.args([program, "--endpoint", &server.grpc, "--task-hub", &hub(sdk.name, program)]);
    server.expect_line(&execute(&mut command), &format!("ok {program}"));
}

/// Runs the command of a program until it ends.
pub(crate) fn execute(command: &mut Command) -> Output {
    // The program must not use a proxy for this server.
    command.env("no_proxy", "127.0.0.1,localhost").env("PYTHONDONTWRITEBYTECODE", "1");
    output_time(PROGRAM_LIMIT, command).expect("the program starts")
}

/// Compares the programs of the script with the tests, because a program without a test would never run.
fn check_list(sdk: &Sdk, tests: &[&str]) {
    sdk.install();
    let output = output(sdk.programs().arg("--list"));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let listed = String::from_utf8(output.stdout).expect("names are text");
    let listed = listed.lines().filter(|name| *name != SERVER_KILLED);
    assert_eq!(sorted(listed), sorted(tests.iter().copied()), "programs and tests");
}

fn sorted<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut names: Vec<_> = names.collect();
    names.sort_unstable();
    names
}

/// A node or a cluster with the task hubs of all programs. The processes end when this value is dropped.
pub(crate) struct Server {
    pub(crate) grpc: String,
    pub(crate) nodes: Nodes,
}

pub(crate) enum Nodes {
    One(Box<TestServer>),
    Three(Box<Cluster>),
}

/// Some programs use larger payloads than the managed service accepts (R1.26).
fn arguments() -> Vec<String> {
    vec![format!("--task-hubs={}", hubs().join(",")), "--max-payload-bytes=4MiB".into()]
}

impl Server {
    /// Starts a single node with these additional arguments.
    pub(crate) fn alone(more: &[&str]) -> Server {
        let args =
            arguments().into_iter().chain(more.iter().map(|arg| (*arg).to_owned())).collect();
        let node = blocking(TestServer::start_with(ServerOptions { args, ..Default::default() }));
        Server { grpc: node.addresses.grpc.to_string(), nodes: Nodes::One(Box::new(node)) }
    }

    /// Returns the server that other running tests use, or starts one.
    fn shared(has_three_nodes: bool) -> Arc<Server> {
        static SHARED: [Mutex<Weak<Server>>; 2] = [const { Mutex::new(Weak::new()) }; 2];
        let mut shared = SHARED[usize::from(has_three_nodes)].lock();
        let server = shared.upgrade().unwrap_or_else(|| {
            if !has_three_nodes {
                return Arc::new(Server::alone(&[]));
            }
            let cluster = start_cluster(None);
            let grpc = balance((1..=3).map(|id| cluster.grpc(id)).collect()).unwrap();
            Arc::new(Server { grpc, nodes: Nodes::Three(Box::new(cluster)) })
        });
        *shared = Arc::downgrade(&server);
        server
    }

    /// Checks that a program has succeeded and printed a line. A failure shows the end of a node's log.
    pub(crate) fn expect_line(&self, output: &Output, expected: &str) {
        let [printed, errors] =
            [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        if !output.status.success() || printed.lines().all(|line| line != expected) {
            let log = match &self.nodes {
                Nodes::One(node) => node.log(),
                Nodes::Three(cluster) => cluster.log_text(1),
            };
            let lines: Vec<_> = log.lines().collect();
            let (status, log) = (output.status, lines[lines.len().saturating_sub(60)..].join("\n"));
            panic!(
                "the program must print `{expected}`, and ended with {status}\n{printed}\n{errors}\n--- log\n{log}"
            );
        }
    }
}

/// Starts three nodes, optionally at given gRPC addresses.
pub(crate) fn start_cluster(grpc: Option<&[String; 3]>) -> Cluster {
    blocking(async {
        let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
        for id in 1..=3 {
            cluster.options_mut(id).args.extend(arguments());
        }
        for (id, address) in (1..).zip(grpc.into_iter().flatten()) {
            cluster.node_mut(id).addresses.grpc = address.parse().expect("an address");
        }
        cluster.start_members_balanced().await;
        cluster
    })
}

/// A load balancer. Each connection uses the next node, so that client and worker of a program use different
/// gateways.
fn balance(nodes: Vec<String>) -> std::io::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    std::thread::spawn(move || {
        for (n, client) in listener.incoming().enumerate() {
            let (Ok(client), Ok(node)) = (client, TcpStream::connect(&nodes[n % nodes.len()]))
            else {
                continue;
            };
            for side in [&client, &node] {
                let _ = side.set_nodelay(true);
            }
            let directions = [(client.try_clone(), node.try_clone()), (Ok(node), Ok(client))];
            for (from, to) in directions {
                let (Ok(mut from), Ok(mut to)) = (from, to) else { continue };
                std::thread::spawn(move || {
                    // When one direction ends, the other one is closed as well.
                    let _ = std::io::copy(&mut from, &mut to);
                    let _ = to.shutdown(Shutdown::Both);
                    let _ = from.shutdown(Shutdown::Both);
                });
            }
        }
    });
    Ok(address)
}
