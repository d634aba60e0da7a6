//! Runs a sequence of five steps on Durahub and on Restate, in alternating order, and prints a Markdown table.
//!
//! Each run has a new server with an empty data directory. Both servers sync to disk. The clients and the handlers of each
//! system share one process with one thread, as in `durahub bench`.

mod durahub;
mod restate;
mod server;

use anyhow::{Context as _, Result, bail};

const STEPS: u32 = 5;
const PAYLOAD_BYTES: usize = 100;
const CLIENTS: [u32; 2] = [1, 64];
/// A run measures this many workflows for each client, within the two bounds.
const WORKFLOWS_PER_CLIENT: u32 = 100;
const WORKFLOWS: (u32, u32) = (300, 4000);

/// The size of one run.
#[derive(Clone, Copy)]
struct Load {
    clients: u32,
    workflows: u32,
}

impl Load {
    /// The load that precedes the measurement.
    fn warm_up(self) -> Load {
        Load { workflows: self.workflows / 10, ..self }
    }
}

/// The figures of one run.
struct Figures {
    per_second: f64,
    p50_ms: f64,
    /// CPU time of the server for each workflow.
    cpu_ms: f64,
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    (values[(values.len() - 1) / 2] + values[values.len() / 2]) / 2.0
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [durahub, restate, rounds] = &arguments[..] else {
        bail!("start this program with benches/restate/run");
    };
    let rounds = rounds.parse::<std::num::NonZeroU32>().context("ROUNDS must be 1 or more")?;
    let handlers = restate::serve_handlers()?;

    println!(
        "| Clients | System | Workflows/s | p50, ms | Server CPU, ms | Durahub's rate / this rate |"
    );
    println!("| --: | --- | --: | --: | --: | --: |");
    for clients in CLIENTS {
        let workflows = (clients * WORKFLOWS_PER_CLIENT).clamp(WORKFLOWS.0, WORKFLOWS.1);
        let (load, mut runs) = (Load { clients, workflows }, Vec::new());
        for _ in 0..rounds.get() {
            runs.push([
                durahub::measure(durahub, load).await?,
                restate::measure(restate, handlers, "dispatched", load).await?,
                restate::measure(restate, handlers, "in_place", load).await?,
            ]);
        }
        for (index, name) in
            ["Durahub", "Restate, dispatched", "Restate, in place"].iter().enumerate()
        {
            let of = |figure: fn(&Figures) -> f64| median(runs.iter().map(|it| figure(&it[index])));
            let (rate, p50, cpu) = (of(|it| it.per_second), of(|it| it.p50_ms), of(|it| it.cpu_ms));
            let ratio = median(runs.iter().map(|it| it[0].per_second / it[index].per_second));
            println!("| {clients} | {name} | {rate:.0} | {p50:.1} | {cpu:.2} | {ratio:.1} |");
        }
    }
    Ok(())
}
