//! `durahub replay`: lets a new worker replay stored histories before it is deployed.
//!
//! The command only reads from the server. It is the worker's scheduler itself ([`scheduler`]), sends it nothing but
//! turns ([`check`]), and only judges its answers ([`verdict`], [`steps`]).

mod check;
mod scheduler;
mod steps;
mod verdict;

use std::collections::BTreeSet;
use std::io::IsTerminal as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use clap::Args;
use durahub_api::model::Instance;
use durahub_base::auth;
use durahub_base::input::duration;
use durahub_base::telemetry::logs;
use futures::{StreamExt as _, stream};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::time::Instant;

use self::check::Checker;
use self::scheduler::Scheduler;
use self::verdict::Verdict;
use super::connect::{HubArg, Output, ServerArgs};
use super::failure::{Failure, Reason};
use super::instance::ORCHESTRATIONS;
use super::output;
use super::rest::Rest;
use super::values::filter_text;

/// Number of histories that the command reads and sends at the same time.
const AT_ONCE: usize = 16;

const SECRET_LENGTH_MIN: usize = 16;

/// Time between two lines about the progress, if the output is no terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Args, Debug)]
pub struct ReplayArgs {
    /// Filter as in durahub instance list, such as 'name:OrderFlow'. Without the word status:, the command checks the
    /// running, the suspended and the held instances.
    #[arg(value_name = "FILTER")]
    words: Vec<String>,
    /// Port on 127.0.0.1 to which the new worker connects. 0 selects a free port.
    #[arg(long, value_name = "PORT", default_value_t = 8090)]
    port: u16,
    /// The command serves only a worker that names this text as its task hub. Set it to configure the worker in advance.
    /// Default: a random text if the command has a token or a certificate, and otherwise no secret.
    #[arg(long, value_name = "TEXT", env = "DURAHUB_REPLAY_SECRET", hide_env_values = true, value_parser = parse_secret)]
    secret: Option<String>,
    /// The command ends if no worker has answered for this time. The remaining histories are then unchecked.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, default_value = "2m")]
    timeout: Duration,
    /// Fail with the exit code 3 if no instance matches, for example because of a mistake in the filter.
    #[arg(long)]
    fail_if_empty: bool,
    /// Also check the newest history from before each instance's continue-as-new. It has the steps that the current one has
    /// not reached yet. The task hub needs the setting keep-generations.
    #[arg(long)]
    previous_generation: bool,
    #[command(flatten)]
    server: ServerArgs,
    #[command(flatten)]
    hub: HubArg,
}

pub async fn run(args: ReplayArgs) -> anyhow::Result<()> {
    let task_hub = args.server.task_hub(&args.hub)?;
    let rest = args.server.open(&task_hub).await?;
    let instances = list(&rest, &filter_text(&args.words)).await?;
    if instances.is_empty() {
        let text = format!("no instance of task hub {task_hub} matches, so nothing is checked");
        if args.fail_if_empty {
            return Err(Failure::new(Reason::NotFound, text).into());
        }
        output::note(&format!("{text}; --fail-if-empty makes this an error"));
        return report(args.server.output, &[], &[]);
    }
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, args.port));
    let listener = TcpListener::bind(address).await;
    let listener =
        listener.with_context(|| format!("listen on {address}; choose another --port"))?;
    // Each user of this machine can reach the port, but the server has shown the payloads only to this caller.
    let secret = match args.secret {
        None if args.server.has_credential() => Some(new_secret()?),
        chosen => chosen,
    };
    logs::print_error(&format!(
        "{} histories to check. Connect the new worker to:\nEndpoint=http://{};TaskHub={};Authentication=None\n",
        instances.len(),
        listener.local_addr()?,
        secret.as_ref().unwrap_or(&task_hub)
    ));
    let (scheduler, _server) = Scheduler::start(listener, secret);

    let mut verdicts =
        vec![Verdict::Unchecked("no worker has answered".to_owned()); instances.len()];
    let checker = Checker::new(rest, scheduler, args.previous_generation);
    let checks = instances.iter().enumerate().map(|(index, instance)| {
        let check = checker.check(instance);
        async move { (index, check.await) }
    });
    let mut checks = stream::iter(checks).buffer_unordered(AT_ONCE).enumerate();
    let (is_terminal, mut reported) = (std::io::stderr().is_terminal(), Instant::now());
    while let Ok(Some((done, (index, verdict)))) =
        tokio::time::timeout(args.timeout, checks.next()).await
    {
        verdicts[index] = verdict.unwrap_or_else(|error| Verdict::Unchecked(format!("{error:#}")));
        let is_last = done + 1 == instances.len();
        if is_terminal || is_last || reported.elapsed() >= PROGRESS_INTERVAL {
            let end = if is_terminal && !is_last { '\r' } else { '\n' };
            logs::print_error(&format!("{} of {} histories{end}", done + 1, instances.len()));
            reported = Instant::now();
        }
    }
    if args.previous_generation && !checker.has_found_previous_generation() {
        output::note(
            "no previous generation was checked; an instance keeps one from its first continue-as-new after `durahub hub set --keep-generations`",
        );
    }
    report(args.server.output, &instances, &verdicts)
}

fn new_secret() -> anyhow::Result<String> {
    let (_, digits) = auth::new_token()
        .map_err(|_| anyhow!("the operating system returned no random numbers for the secret"))?;
    Ok(digits[..2 * SECRET_LENGTH_MIN].to_owned())
}

fn parse_secret(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    match text.len() >= SECRET_LENGTH_MIN && text.chars().all(is_allowed) {
        true => Ok(text.to_owned()),
        false => Err(format!("write at least {SECRET_LENGTH_MIN} characters A-Z a-z 0-9 - _")),
    }
}

async fn list(rest: &Rest, query: &str) -> Result<Vec<Instance>, Failure> {
    let list_with = async |words: &str| -> Result<Vec<Instance>, Failure> {
        let search = rest.get(&[ORCHESTRATIONS]).with("q", format!("{words} {query}"));
        search.with("oldestFirst", true).read_all().await
    };
    let lower_case = query.to_lowercase();
    let has_word = |start| lower_case.split_whitespace().any(|word| word.starts_with(start));
    if ["status:", "ended:", "error:"].into_iter().any(has_word) {
        return list_with("").await;
    }
    if has_word("held:") {
        return list_with("status:pending,running,suspended").await;
    }
    // An instance that is held in its first turn is still pending.
    let held = list_with("status:pending held:yes").await?;
    let mut instances = list_with("status:running,suspended").await?;
    let listed: BTreeSet<_> = instances.iter().map(|it| it.instance_id.clone()).collect();
    instances.extend(held.into_iter().filter(|it| !listed.contains(&it.instance_id)));
    Ok(instances)
}

fn report(format: Output, instances: &[Instance], verdicts: &[Verdict]) -> anyhow::Result<()> {
    let (mut broken, mut unchecked) = (Vec::new(), Vec::new());
    for (instance, verdict) in instances.iter().zip(verdicts) {
        match verdict {
            Verdict::Fits => {}
            Verdict::Fails(reason) | Verdict::Differs(reason) => broken.push((instance, reason)),
            Verdict::Unchecked(reason) => unchecked.push((instance, reason)),
        }
    }
    let fitting = instances.len() - broken.len() - unchecked.len();
    let lists = [("BREAKS", &broken), ("UNCHECKED", &unchecked)];
    if format == Output::Json {
        let [broken, unchecked] = lists.map(|(_, list)| {
            let entries = list.iter().map(|(it, reason)| json!({ "instanceId": it.instance_id, "name": it.name, "reason": reason }));
            entries.collect::<Vec<_>>()
        });
        output::print_json(
            &json!({ "fitting": fitting, "broken": broken, "unchecked": unchecked }),
        )?;
    } else {
        let rows = lists.into_iter().flat_map(|(label, list)| {
            list.iter().map(move |(it, reason)| {
                [label, &it.instance_id, &it.name, reason].map(output::escape_controls)
            })
        });
        output::print(&output::table(&rows.collect::<Vec<_>>()))?;
        output::print(&format!(
            "{fitting} fit, {} break, {} unchecked\n",
            broken.len(),
            unchecked.len()
        ))?;
    }
    match (broken.len(), unchecked.len()) {
        (0, 0) => Ok(()),
        (0, count) => {
            Err(Failure::new(Reason::TimedOut, format!("{count} histories are unchecked")).into())
        }
        (count, _) => Err(Failure::new(
            Reason::Other,
            format!("the worker would break {count} orchestrations"),
        )
        .into()),
    }
}
