//! `durahub instance list`: lists the instances of a task hub, counts them, or groups them by their errors.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use durahub_api::model::{Count, Failures, Instance, InstancePage};
use durahub_base::input::duration;
use durahub_base::input::words::exactly;
use serde_json::{Value, json};

use super::{Filter, ORCHESTRATIONS, show};
use crate::connect::Output;
use crate::failure::Failure;
use crate::output;
use crate::reconnect::Reconnect;
use crate::rest::{PAGE_MAX, Rest};
use crate::values::{filter_text, parse_tag};

/// With `--watch`, the command reads the list again after this time.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Args, Debug)]
pub struct ListArgs {
    /// Filter in the language of the dashboard, such as 'status:failed ended:-1h'. An instance must match all words:
    /// status:failed,terminated name:Order* error:TimeoutError message:credit created:today
    /// ended:2026-01-31..2026-02-02 id:order-* tag:tenant=acme version:2 root:yes parent:order-7 idle:10m held:yes
    /// retrying:yes step:charge cause:deadline due:yes handler:no job:3 custom:stage=approved. Commas separate alternatives, * stands for any
    /// text, and a text in quotes means exactly this text.
    #[arg(value_name = "FILTER")]
    words: Vec<String>,
    #[command(flatten)]
    filter: Filter,
    /// List only instances whose id begins with this text.
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// List only instances of the orchestrator with exactly this name.
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,
    /// List only instances with this tag. If you repeat the option, an instance must have all of the tags.
    #[arg(long = "tag", value_name = "KEY=VALUE", value_parser = parse_tag)]
    tags: Vec<(String, String)>,
    /// List only child orchestrations of the instance with this id.
    #[arg(long, value_name = "ID")]
    parent: Option<String>,
    /// List only instances that have not ended and have not run for this time, such as 10m. An instance runs when its
    /// orchestrator receives a result, an event or a timer.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    idle_for: Option<Duration>,
    /// List the oldest instances first.
    #[arg(long, conflicts_with = "prefix")]
    oldest_first: bool,
    /// Maximum number of instances to list.
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: usize,
    /// List all instances, without a limit.
    #[arg(long, conflicts_with = "limit")]
    all: bool,
    /// Include inputs, outputs and custom statuses. Needs --output json.
    #[arg(long)]
    payloads: bool,
    /// Print the list again after each change, until you press Ctrl-C.
    #[arg(long, conflicts_with = "all")]
    watch: bool,
    /// Print only the number of matches.
    #[arg(long, conflicts_with_all = ["watch", "payloads", "limit"])]
    count: bool,
    /// Group the failed and terminated matches by error type and name. With retrying:yes, group the retrying ones.
    #[arg(long, value_name = "FIELD", value_parser = ["error"], conflicts_with_all = ["watch", "payloads", "limit", "count"])]
    group_by: Option<String>,
}

impl ListArgs {
    /// All conditions as one filter. In a list, an option with an empty value is no condition. A summary does not show
    /// what it has counted, so the server must refuse such a value there.
    fn query(&self) -> Result<String, Failure> {
        let tags = BTreeSet::from_iter(&self.tags);
        if BTreeSet::from_iter(tags.iter().map(|(key, _)| key)).len() < tags.len() {
            let text = "--tag: an instance has only one value per key; pass each key once";
            return Err(Failure::usage(text));
        }
        let is_summary = self.count || self.group_by.is_some();
        let quoted = |value: &Option<String>| {
            value.as_deref().filter(|it| is_summary || !it.is_empty()).map(exactly)
        };
        let mut words = self.filter.words();
        words.extend(quoted(&self.prefix).map(|prefix| format!("id:{prefix}*")));
        words.extend(quoted(&self.name).map(|name| format!("name:{name}")));
        words.extend(quoted(&self.parent).map(|parent| format!("parent:{parent}")));
        words.extend(
            tags.iter().map(|(key, value)| format!("tag:{}", exactly(&format!("{key}={value}")))),
        );
        words
            .extend(self.idle_for.map(|time| format!("idle:{}", exactly(&duration::format(time)))));
        words.push(filter_text(&self.words));
        Ok(words.join(" "))
    }
}

/// Prints the number of matches, or their errors.
async fn summarize(rest: &Rest, output: Output, args: &ListArgs) -> anyhow::Result<()> {
    let query = args.query()?;
    // The first match shows whether the filter is valid, and brings its notes.
    let first: InstancePage =
        rest.get(&[ORCHESTRATIONS]).with("q", &query).with("limit", 1).read().await?;
    let (answer, text, is_empty) = if args.count {
        let (mut count, mut page) = (0, Some(String::new()));
        while let Some(token) = page {
            let part: Count =
                rest.get(&["count"]).with("q", &query).with("page", token).read().await?;
            (count, page) = (count + part.count, part.next);
        }
        (json!(Count { count, next: None }), format!("{count}\n"), count == 0)
    } else {
        // Without any word, the server would read only the last hour.
        let query = if query.is_empty() { "status:failed,terminated" } else { &query };
        let failures: Failures = rest.get(&["failures"]).with("q", query).read().await?;
        let table = output::list(
            ["COUNT", "ERROR", "NAME", "LAST", "LAST INSTANCE"],
            &failures.groups,
            |group| {
                let error = group
                    .error_type
                    .clone()
                    .unwrap_or_else(|| format!("({})", group.status.name()));
                [
                    group.count.to_string(),
                    output::escape_controls(&error),
                    output::escape_controls(&group.name),
                    output::time(group.last_at),
                    output::escape_controls(&group.last_instance_id),
                ]
            },
        );
        let hint = if failures.is_complete {
            ""
        } else {
            "the groups contain only the newest matches; narrow the filter\n"
        };
        (json!(failures), table + hint, failures.groups.is_empty())
    };
    if is_empty || !first.items.is_empty() {
        first.notes.iter().for_each(|note| output::note(note));
    }
    output.print(&text, &answer)
}

pub(super) async fn run(rest: &Rest, output: Output, args: ListArgs) -> anyhow::Result<()> {
    if args.count || args.group_by.is_some() {
        return summarize(rest, output, &args).await;
    }
    let (mut printed, mut reconnect) = (None, Reconnect::default());
    loop {
        match read_list(rest, output, &args).await {
            Ok(list) if !args.watch => return list.print(output),
            Ok(list) => {
                let state = Some((list.to_json(), list.notes.clone()));
                if printed != state {
                    printed = state;
                    list.print(output)?;
                    output::print("\n")?;
                }
            }
            Err(failure) if args.watch => reconnect.wait_after(failure).await?,
            Err(failure) => return Err(failure.into()),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads pages until the list has the requested length.
async fn read_list(rest: &Rest, output: Output, args: &ListArgs) -> Result<InstanceList, Failure> {
    let has_payloads = args.payloads && output == Output::Json;
    let search = rest.get(&[ORCHESTRATIONS]).with("q", args.query()?);
    let search = search.with("oldestFirst", args.oldest_first).with("payloads", has_payloads);
    let limit = if args.all { usize::MAX } else { args.limit };
    let mut list = InstanceList { has_payloads, ..Default::default() };
    let mut token = String::new();
    while list.instances.len() < limit {
        let size = (limit - list.instances.len()).min(PAGE_MAX);
        let page: InstancePage =
            search.clone().with("limit", size).with("page", &token).read().await?;
        // The notes of an empty first page name near matches, which a later match makes wrong.
        if token.is_empty() || !page.items.is_empty() {
            list.notes = page.notes;
        }
        list.instances.extend(page.items);
        list.has_more = page.next.is_some();
        let Some(next) = page.next else { break };
        token = next;
    }
    Ok(list)
}

#[derive(Default)]
struct InstanceList {
    instances: Vec<Instance>,
    has_more: bool,
    notes: Vec<String>,
    has_payloads: bool,
}

impl InstanceList {
    fn print(&self, output: Output) -> anyhow::Result<()> {
        self.notes.iter().for_each(|note| output::note(note));
        let hint = if self.has_more { "there are more; see --limit and --all\n" } else { "" };
        match output {
            Output::Table => output::print(&(show::table(&self.instances) + hint)),
            Output::Json => output::print_json(&self.to_json()),
        }
    }

    fn to_json(&self) -> Value {
        let to_json = |instance: &Instance| {
            if self.has_payloads {
                return show::to_json(instance, &[]);
            }
            // The list has only the beginnings of the custom status, and of the cause of the failure.
            let mut json = show::to_json(
                &Instance { custom_status: None, failure: None, ..instance.clone() },
                &[],
            );
            if let Some(cause) = &instance.failure {
                json["cause"] = show::failure_json(cause);
            }
            json
        };
        json!({ "instances": Vec::from_iter(self.instances.iter().map(to_json)), "hasMore": self.has_more })
    }
}
