//! A process with a client and a worker of a real SDK. `application.py` describes its commands and orchestrations.

use std::fmt::Display;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::{Arc, mpsc};

use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::sdks::Sdk;
use harness::wait::{received, until};

/// One execution of the activity `charge`. The times are nanoseconds of the machine's monotonic clock.
#[derive(Clone, Debug)]
pub(crate) struct Charge {
    pub(crate) label: String,
    pub(crate) began: u64,
    pub(crate) ended: Option<u64>,
}

pub(crate) struct Application {
    process: Child,
    replies: mpsc::Receiver<Value>,
    charges: Arc<Mutex<Vec<Charge>>>,
}

impl Application {
    pub(crate) fn start(sdk: &Sdk, grpc: impl Display, hub: &str) -> Application {
        sdk.install();
        let file = if sdk.name == "python" { "application.py" } else { "application.mjs" };
        let mut command = sdk.command(
            Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/tools/scheduling").join(file),
        );
        command
            .args([&grpc.to_string(), hub])
            .env("no_proxy", "*")
            .env("PYTHONDONTWRITEBYTECODE", "1");
        let mut process = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the program starts");
        let lines = BufReader::new(process.stdout.take().expect("the output is piped")).lines();
        let ((sender, replies), charges) = (mpsc::channel(), Arc::<Mutex<Vec<Charge>>>::default());
        let shared = charges.clone();
        std::thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                let event: Value = serde_json::from_str(&line).expect("the program prints JSON");
                let time = event["time"].as_u64().unwrap_or_default();
                if let Some(label) = event["begin"].as_str() {
                    shared.lock().push(Charge {
                        label: label.to_owned(),
                        began: time,
                        ended: None,
                    });
                } else if let Some(label) = event["end"].as_str() {
                    let mut charges = shared.lock();
                    let open =
                        charges.iter_mut().find(|it| it.label == label && it.ended.is_none());
                    open.expect("the activity has begun").ended = Some(time);
                } else {
                    let _ = sender.send(event["reply"].clone());
                }
            }
        });
        let mut application = Application { process, replies, charges };
        application.call(json!(["work"]));
        application
    }

    fn call(&mut self, command: Value) -> Value {
        let input = self.process.stdin.as_mut().expect("the input is piped");
        writeln!(input, "{command}").expect("the program runs");
        received(format!("the program answers {command}"), &self.replies)
    }

    pub(crate) fn start_instance(&mut self, name: &str, id: &str, input: Value, tags: Value) {
        self.call(json!(["start", name, id, input, tags]));
    }

    /// Waits until an instance has completed, and returns its output.
    pub(crate) fn result(&mut self, id: &str) -> Value {
        self.call(json!(["result", id]))
    }

    /// Runs an orchestration whose work matches no limit of the tests.
    pub(crate) fn run_other_work(&mut self, id: &str) {
        self.start_instance("other", id, json!(null), json!({}));
        assert_eq!(self.result(id), "found");
    }

    /// From now on, each charge continues until the next [`Application::release`].
    pub(crate) fn hold(&mut self) {
        self.call(json!(["hold"]));
    }

    pub(crate) fn release(&mut self) {
        self.call(json!(["release"]));
    }

    /// Returns all charges, in the order of their beginning.
    pub(crate) fn charges(&self) -> Vec<Charge> {
        self.charges.lock().clone()
    }

    pub(crate) async fn wait_for_charges(&self, count: usize) {
        until(format!("{count} charges begin"), async || self.charges.lock().len() >= count).await;
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns the largest number of charges that ran at the same time.
pub(crate) fn most_concurrent(charges: &[Charge]) -> usize {
    let running_at = |time| {
        charges
            .iter()
            .filter(|it| it.began <= time && it.ended.is_none_or(|end| time < end))
            .count()
    };
    charges.iter().map(|charge| running_at(charge.began)).max().unwrap_or(0)
}
