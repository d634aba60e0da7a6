//! The process of a measured server.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use tempfile::TempDir;
use tokio::process::{Child, Command};

const START_TIME: Duration = Duration::from_secs(60);
/// Linux reports CPU time in hundredths of a second.
const MS_PER_TICK: f64 = 10.0;

pub(crate) struct Server {
    process: Child,
    _directory: TempDir,
}

impl Server {
    /// Runs the command in an empty directory, and waits until the URL `health` answers.
    pub(crate) async fn start(command: &mut Command, health: &str) -> Result<Server> {
        let directory = tempfile::tempdir()?;
        let log = std::fs::File::create(directory.path().join("output"))?;
        command.current_dir(&directory).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let mut process = command.kill_on_drop(true).spawn().context("start the server")?;
        let (client, begin) = (client()?, std::time::Instant::now());
        while !client.get(health).send().await.is_ok_and(|it| it.status().is_success()) {
            if process.try_wait()?.is_some() || begin.elapsed() > START_TIME {
                let output = std::fs::read_to_string(directory.path().join("output"))?;
                bail!("{health} does not answer. The server has printed:\n{output}");
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(Server { process, _directory: directory })
    }

    pub(crate) fn cpu_ms(&self) -> Result<f64> {
        let id = self.process.id().context("the server has ended")?;
        let stat = std::fs::read_to_string(format!("/proc/{id}/stat"))?;
        let (_, fields) = stat.rsplit_once(')').context("read the CPU time")?;
        let user_and_system = fields.split_whitespace().skip(11).take(2).map(str::parse::<f64>);
        Ok(user_and_system.sum::<Result<f64, _>>()? * MS_PER_TICK)
    }

    /// Waits for the end of the process, so that its ports are free.
    pub(crate) async fn stop(mut self) -> Result<()> {
        Ok(self.process.kill().await?)
    }
}

pub(crate) fn client() -> Result<reqwest::Client> {
    Ok(reqwest::Client::builder().no_proxy().build()?)
}
