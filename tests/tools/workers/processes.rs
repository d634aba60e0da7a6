//! Runs `worker.py` and `worker.mjs`, and collects the activities that they begin.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::sdks::Sdk;
use harness::nodes::CLUSTER_LIMIT;
use harness::wait::until_time;

/// All processes are killed when this value is dropped.
pub(crate) struct Workers {
    endpoint: String,
    token_file: Option<PathBuf>,
    processes: Vec<Child>,
    directory: tempfile::TempDir,
}

impl Workers {
    pub(crate) fn new(endpoint: &str, token_file: Option<&Path>) -> Workers {
        [Sdk::python(), Sdk::javascript()].iter().for_each(Sdk::install);
        let (endpoint, token_file) = (endpoint.to_owned(), token_file.map(Path::to_owned));
        Workers {
            endpoint,
            token_file,
            processes: Vec::new(),
            directory: tempfile::tempdir().unwrap(),
        }
    }

    /// Returns the number of the new worker when it has started.
    pub(crate) async fn start(&mut self, sdk: &Sdk) -> usize {
        let program = if sdk.name == "python" { "worker.py" } else { "worker.mjs" };
        let mut command = sdk.command(Path::new("../../workers").join(program));
        command.arg(&self.endpoint).args(&self.token_file);
        self.spawn(command).await
    }

    /// Like [`Workers::start`], for any program that prints `started`.
    pub(crate) async fn spawn(&mut self, mut command: Command) -> usize {
        let number = self.processes.len();
        command.env("no_proxy", "*");
        let output = File::create(self.directory.path().join(number.to_string())).unwrap();
        command.stdin(Stdio::piped()).stderr(output.try_clone().unwrap()).stdout(output);
        self.processes.push(command.spawn().unwrap());
        let has_started = async || self.output(number).contains("started\n");
        until_time(CLUSTER_LIMIT, format!("{command:?} starts"), has_started).await;
        number
    }

    /// Lets a worker call `stop()` and end.
    pub(crate) fn stop(&mut self, number: usize) {
        drop(self.processes[number].stdin.take());
    }

    pub(crate) fn kill(&mut self, number: usize) {
        self.processes[number].kill().unwrap();
        self.processes[number].wait().unwrap();
    }

    pub(crate) fn has_ended(&mut self, number: usize) -> bool {
        self.processes[number].try_wait().unwrap().is_some()
    }

    /// The sorted names of the activities that have begun.
    pub(crate) fn runs(&self) -> Vec<String> {
        let output: String = (0..self.processes.len()).map(|number| self.output(number)).collect();
        let mut runs: Vec<_> =
            output.lines().filter_map(|it| Some(it.strip_prefix("run ")?.to_owned())).collect();
        runs.sort();
        runs
    }

    fn output(&self, number: usize) -> String {
        fs::read_to_string(self.directory.path().join(number.to_string())).unwrap()
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
        for number in (0..self.processes.len()).filter(|_| std::thread::panicking()) {
            let output = self.output(number);
            let lines: Vec<_> =
                output.lines().filter(|it| !it.starts_with("run ")).take(10).collect();
            eprintln!("--- worker {number} ---\n{}", lines.join("\n"));
        }
    }
}
