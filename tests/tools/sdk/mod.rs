//! Programs with the public SDKs, run against the real server.
//!
//! The programs are in the directories `python`, `javascript`, `java`, `go` and `dotnet` of `tests/tools/sdk`, and `tests/tools/sdk/suite.rs`
//! lists them. The SDKs are installed into `target/sdk`, in the versions of `requirements.txt`, `package-lock.json`,
//! `pom.xml`, `go.mod` and `Programs.csproj`. They are installed again only if these files or the compiled programs change.
//!
//! Without python3, node, a JDK, mvn, go or dotnet these tests fail.
//!
//! Some programs run a second time over TLS, with a token from a credential of the SDK.
//!
//! To run a single program: `tests/run-with-tools python::one_node::chain`.

mod live_workers;
pub(crate) mod readme;
mod secured;
mod server_killed;
mod several_nodes;
mod suite;
#[cfg(unix)]
mod welcome;
