//! `durahub instance list`: lists the instances of a task hub, counts them, or groups them by their errors.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use durahub_proto::own;
use durahub_proto::own::instance_service_client::InstanceServiceClient;
use serde_json::{Value, json};

use super::read::Reconnect;
use super::{Filter, StatusName, statuses};
use crate::api::model::{Count, Failures};
use crate::cli::connect::{Connection, MAX_MESSAGE, Output};
use crate::cli::failure::{Failure, Reason};
use crate::cli::json;
use crate::cli::output;
use crate::cli::values::{filter_text, parse_tag};
use crate::clock;
use crate::engine::time::timestamp;
use crate::input::duration;
use crate::input::words::exactly;

/// Maximum number of instances that the command requests in one page.
const PAGE_MAX: usize = 1000;
/// With `--watch`, the command reads the list again after this time.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Args, Debug)]
pub(in crate::cli) struct ListArgs {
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
    /// All conditions as one filter.
    fn query(&self) -> String {
        let mut words = self.filter.words();
        words.extend(self.prefix.iter().map(|prefix| format!("id:{}*", exactly(prefix))));
        words.extend(self.name.iter().map(|name| format!("name:{}", exactly(name))));
        words.extend(
            self.tags
                .iter()
                .map(|(key, value)| format!("tag:{}", exactly(&format!("{key}={value}")))),
        );
        words.extend(self.parent.iter().map(|parent| format!("parent:{}", exactly(parent))));
        words
            .extend(self.idle_for.map(|time| format!("idle:{}", exactly(&duration::format(time)))));
        words.push(filter_text(&self.words));
        words.join(" ")
    }
}

/// Prints the number of matches, or their errors.
async fn summarize(connection: Connection, output: Output, args: &ListArgs) -> anyhow::Result<()> {
    let (mut rpc, query) = (InstanceServiceClient::new(connection), args.query());
    // The first match shows whether the filter is valid, and brings its notes.
    let filter = Some(own::InstanceFilter { query: query.clone(), ..Default::default() });
    let first = rpc
        .list_instances(own::ListInstancesRequest { filter, page_size: 1, ..Default::default() })
        .await;
    let first = first.map_err(Failure::from)?.into_inner();
    let (answer, text, is_empty) = if args.count {
        let (mut count, mut page) = (0, Some(String::new()));
        while let Some(token) = page {
            let part: Count = json::parse(
                rpc.count_instances(own::CountInstancesRequest {
                    query: query.clone(),
                    page: token,
                })
                .await,
            )?;
            (count, page) = (count + part.count, part.next);
        }
        (json!(Count { count, next: None }), format!("{count}\n"), count == 0)
    } else {
        let failures: Failures =
            json::parse(rpc.group_failures(own::GroupFailuresRequest { query }).await)?;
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
                    json::time(group.last_at),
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
    if is_empty || !first.instances.is_empty() {
        first.notes.iter().for_each(|note| output::note(note));
    }
    if output == Output::Json { output::print_json(&answer) } else { output::print(&text) }
}

pub(super) async fn run(
    connection: Connection,
    output: Output,
    args: ListArgs,
) -> anyhow::Result<()> {
    if args.count || args.group_by.is_some() {
        return summarize(connection, output, &args).await;
    }
    let (mut printed, mut reconnect) = (None, Reconnect::default());
    loop {
        match read_list(connection.clone(), output, &args).await {
            Ok(list) if !args.watch => return list.print(output),
            Ok(list) if printed.as_ref() == Some(&list) => {}
            Ok(list) => {
                printed.insert(list).print(output)?;
                output::print("\n")?;
            }
            Err(error) if args.watch => reconnect.wait_after(error.downcast()?).await?,
            Err(error) => return Err(Failure::from(error.downcast::<tonic::Status>()?).into()),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads pages until the list has the requested length. A failed call returns its `tonic::Status`.
async fn read_list(
    connection: Connection,
    output: Output,
    args: &ListArgs,
) -> anyhow::Result<InstanceList> {
    let tags: BTreeMap<String, String> = args.tags.iter().cloned().collect();
    // If a key occurs several times, the map contains only its last value.
    if args.tags.iter().any(|(key, value)| tags[key] != *value) {
        let text = "--tag: an instance has only one value per key; pass each key once";
        return Err(Failure::new(Reason::Usage, text).into());
    }
    let mut statuses = statuses(&args.filter.status);
    if args.idle_for.is_some() && statuses.is_empty() {
        statuses =
            super::statuses(&[StatusName::Pending, StatusName::Running, StatusName::Suspended]);
    }
    let prefix = args.prefix.clone().unwrap_or_default();
    let newest_first = !args.oldest_first && prefix.is_empty();
    let mut rpc = InstanceServiceClient::new(connection).max_decoding_message_size(MAX_MESSAGE);
    let limit = if args.all { usize::MAX } else { args.limit };
    let mut request = own::ListInstancesRequest {
        filter: Some(own::InstanceFilter {
            statuses,
            id_prefix: prefix,
            created_from: args.filter.created_from,
            created_to: args.filter.created_to.map(|it| it.last),
            name: args.name.clone().unwrap_or_default(),
            tags,
            parent_instance_id: args.parent.clone().unwrap_or_default(),
            updated_to: args.idle_for.map(|time| {
                timestamp(
                    clock::now().saturating_sub(time.as_nanos().try_into().unwrap_or(i64::MAX)),
                )
            }),
            newest_first,
            query: filter_text(&args.words),
            ..Default::default()
        }),
        payloads: args.payloads && output == Output::Json,
        causes: true,
        ..Default::default()
    };
    let (mut instances, mut has_more) = (Vec::new(), false);
    let mut notes = Vec::new();
    while instances.len() < limit {
        request.page_size = (limit - instances.len()).min(PAGE_MAX) as i32;
        let page = rpc.list_instances(request.clone()).await?.into_inner();
        // The notes of an empty first page name near matches, which a later match makes wrong.
        if request.after.is_empty() || !page.instances.is_empty() {
            notes = page.notes;
        }
        instances.extend(page.instances);
        has_more = !page.next_after.is_empty();
        if !has_more {
            break;
        }
        request.after = page.next_after;
    }
    Ok(InstanceList { instances, has_more, notes, has_payloads: request.payloads })
}

#[derive(PartialEq)]
struct InstanceList {
    instances: Vec<own::Instance>,
    has_more: bool,
    notes: Vec<String>,
    has_payloads: bool,
}

impl InstanceList {
    fn print(&self, output: Output) -> anyhow::Result<()> {
        let InstanceList { instances, has_more, notes, has_payloads } = self;
        notes.iter().for_each(|note| output::note(note));
        match output {
            Output::Table => {
                let hint = if *has_more { "there are more; see --limit and --all\n" } else { "" };
                output::print(&(output::instances(instances) + hint))
            }
            Output::Json => {
                // Without payloads, an instance has only the beginning of the cause of its failure.
                let to_json = |instance: &own::Instance| match &instance.failure {
                    None => output::instance_json(instance),
                    Some(_) if *has_payloads => output::instance_json(instance),
                    Some(cause) => {
                        let mut json = output::instance_json(&own::Instance {
                            failure: None,
                            ..instance.clone()
                        });
                        json["cause"] = output::failure_json(cause);
                        json
                    }
                };
                let instances: Vec<Value> = instances.iter().map(to_json).collect();
                output::print_json(&json!({ "instances": instances, "hasMore": has_more }))
            }
        }
    }
}
