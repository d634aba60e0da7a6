//! Clients and workers that know several nodes, without a load balancer. They continue at another node when the node in
//! use is killed.
//!
//! `docs/cluster.md` shows both ways: a DNS name with several addresses, and a list of addresses.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::process::{Child, Stdio};
use std::sync::mpsc;

use super::suite::start_cluster;
use crate::sdks::Sdk;
use harness::nodes::Cluster;
use harness::ports;
use harness::wait::{blocking, received, until};

/// A client and a worker of the Python SDK, in one process.
struct Application {
    process: Child,
    completed: mpsc::Receiver<String>,
}

impl Application {
    fn start(sdk: &Sdk, args: &[&str]) -> Application {
        let mut command = sdk.command("several_nodes.py");
        let command = command.args(args).env("no_proxy", "*").env("PYTHONDONTWRITEBYTECODE", "1");
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = command.spawn().expect("python runs");
        // The test runner shows the log of the SDK only if the test fails.
        let log = BufReader::new(process.stderr.take().expect("it is piped"));
        std::thread::spawn(|| log.lines().map_while(Result::ok).for_each(|it| eprintln!("{it}")));
        let output = BufReader::new(process.stdout.take().expect("it is piped"));
        let (sender, completed) = mpsc::channel();
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Application { process, completed }
    }

    /// Runs an orchestration.
    fn run(&mut self, when: &str) {
        let input = self.process.stdin.as_mut().expect("it is piped");
        input.write_all(b"\n").expect("the program runs");
        let line = received(format!("an orchestration completes {when}"), &self.completed);
        assert_eq!(line, "completed");
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Starts a DNS server that returns the same addresses for every name. Returns its own address.
fn serve_dns(addresses: [Ipv4Addr; 3]) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let own_address = socket.local_addr().expect("it is bound");
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((_, client)) = socket.recv_from(&mut query) {
            // After a header of 12 bytes, the query contains the name, which ends with a zero, the type and the class.
            let Some(name) = query[12..500].iter().position(|byte| *byte == 0) else { continue };
            let kind = 12 + name + 1;
            let is_for_ipv4 = query[kind..kind + 2] == [0, 1];
            let found = if is_for_ipv4 { &addresses[..] } else { &[] };
            let mut answer = query[..kind + 4].to_vec();
            answer[2..12].copy_from_slice(&[0x81, 0x80, 0, 1, 0, found.len() as u8, 0, 0, 0, 0]);
            for address in found {
                // The name of the query, type A, class IN, valid for 0 s, 4 bytes.
                answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
                answer.extend(address.octets());
            }
            let _ = socket.send_to(&answer, client);
        }
    });
    own_address
}

/// The number of times that a worker has connected to each node.
fn worker_connections(cluster: &Cluster) -> Vec<usize> {
    (1..=3).map(|id| cluster.log_text(id).matches("\"worker connected\"").count()).collect()
}

#[test]
fn client_and_worker_continue_when_their_node_is_killed() {
    let sdk = Sdk::python();
    sdk.install();
    // A DNS name has no port, so all nodes must use the same one.
    let port = ports::free().port();
    let addresses = [1, 2, 3].map(|number| Ipv4Addr::new(127, 0, 0, number));
    let grpc = addresses.map(|address| format!("{address}:{port}"));
    let mut cluster = start_cluster(Some(&grpc));

    let name = format!("dns://{}/durahub.test:{port}", serve_dns(addresses));
    let list = format!("ipv4:{}", grpc.join(","));
    let hubs = ["default", "python-chain"];
    let mut applications = [
        Application::start(&sdk, &["--task-hub", hubs[0], "--endpoint", &name]),
        Application::start(
            &sdk,
            &["--task-hub", hubs[1], "--endpoint", &list, "--authority", "durahub"],
        ),
    ];
    applications.iter_mut().for_each(|application| application.run("before the failure"));

    let node_in_use = || {
        let counts = worker_connections(&cluster);
        std::future::ready(counts.iter().position(|count| *count == 2).ok_or(counts))
    };
    let index = blocking(until("both workers use the same node", node_in_use));
    cluster.kill9(index as u64 + 1);
    // The Python client does not repeat a call that it has sent before its process noticed the closed connections.
    let have_moved = async || worker_connections(&cluster).iter().sum::<usize>() >= 4;
    blocking(until("both workers connect to another node", have_moved));
    applications.iter_mut().for_each(|application| application.run("after the failure"));
}
