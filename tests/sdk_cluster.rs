//! The programs of `tests/sdk.rs` against a cluster of three nodes behind a load balancer. Each connection uses
//! another gateway, so that clients and workers of a program use different ones. One test has no load balancer.

#![allow(clippy::print_stderr)] // a skipped test must be visible

/// Number of nodes of the server.
const NODES: usize = 3;

#[path = "support/ports.rs"]
#[allow(unreachable_pub)]
mod ports;
#[path = "sdk/sdks.rs"]
mod sdks;
#[path = "sdk/several_nodes.rs"]
mod several_nodes;
#[path = "sdk/suite.rs"]
mod suite;
#[path = "support/wait.rs"]
mod wait;
