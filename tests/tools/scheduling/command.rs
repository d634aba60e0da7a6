//! Runs the command line against one task hub of a server.

use std::fmt::Display;
use std::process::{Command, Output};

use serde_json::Value;

use harness::binary;
use harness::wait::{output, until};

/// The command line of an operator.
pub(crate) struct Operator {
    connection: String,
}

impl Operator {
    pub(crate) fn new(grpc: impl Display, hub: &str) -> Operator {
        Operator { connection: format!("Endpoint=http://{grpc};TaskHub={hub};Authentication=None") }
    }

    /// Spaces separate the arguments of `line`. An underscore stands for a space inside an argument.
    pub(crate) fn output(&self, line: &str) -> Output {
        let mut command = Command::new(binary());
        command.args(line.split(' ').map(|word| word.replace('_', " ")));
        output(command.env("DURAHUB_ENDPOINT", &self.connection))
    }

    /// Runs a command that must succeed, and returns its output.
    pub(crate) fn text(&self, line: &str) -> String {
        let output = self.output(line);
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("the output is text")
    }

    pub(crate) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.text(&format!("{line} --output json")))
            .expect("the output is JSON")
    }

    /// Runs a command that must fail, and returns its error.
    pub(crate) fn refusal(&self, line: &str) -> String {
        let output = self.output(line);
        assert!(!output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stdout));
        String::from_utf8(output.stderr).expect("the error is text")
    }

    /// Returns the sorted ids of the instances that match a filter.
    pub(crate) fn ids(&self, filter: &str) -> Vec<String> {
        let list = self.json(&format!("instance list --all {filter}"));
        let instances = list["instances"].as_array().expect("a list").iter();
        let mut ids: Vec<_> =
            instances.map(|it| it["instanceId"].as_str().expect("an id").to_owned()).collect();
        ids.sort();
        ids
    }

    pub(crate) async fn wait_until_all_have_ended(&self) {
        let have_ended = async || match self.ids("status:pending,running") {
            open if open.is_empty() => Ok(()),
            open => Err(open),
        };
        until("all instances end", have_ended).await;
    }
}
