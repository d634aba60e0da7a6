//! `durahub instance list`: lists the instances of a task hub.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use durahub_proto::own;
use durahub_proto::own::instance_service_client::InstanceServiceClient;
use serde_json::{Value, json};

use super::read::Reconnect;
use super::{Filter, StatusName, parse_tag, statuses, time_before_now};
use crate::cli::connect::{Connection, Output};
use crate::cli::failure::{Failure, Reason};
use crate::cli::output;

/// Maximum number of instances that the command requests in one page.
const PAGE_MAX: usize = 1000;
/// With `--watch`, the command reads the list again after this time.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Number of the newest `InstanceFilter` field that this command needs. Older servers do not support `--parent`,
/// `--idle-for` or newest-first order.
const NEEDED_FILTER_FIELD: u32 = 11;

/// Number of the `InstanceFilter` field for the words of a filter.
const QUERY_FIELD: u32 = 12;

#[derive(Args, Debug)]
pub(in crate::cli) struct ListArgs {
    /// Filter in the language of the dashboard, such as 'status:failed ended:-1h'. An instance must match all words:
    /// status:failed,terminated name:OrderFlow error:TimeoutError created:-1h ended:2026-01-31..2026-02-02 id:order-*
    /// tag:tenant=acme version:2 root:yes parent:order-7 idle:10m held:yes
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
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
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
}

pub(super) async fn run(
    connection: Connection,
    output: Output,
    args: ListArgs,
) -> anyhow::Result<()> {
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
    let needs_new_server = newest_first || args.idle_for.is_some() || args.parent.is_some();
    let mut rpc = InstanceServiceClient::new(connection);
    let limit = if args.all { usize::MAX } else { args.limit };
    let mut request = own::ListInstancesRequest {
        filter: Some(own::InstanceFilter {
            statuses,
            id_prefix: prefix,
            created_from: args.filter.created_from,
            created_to: args.filter.created_to,
            name: args.name.clone().unwrap_or_default(),
            tags,
            parent_instance_id: args.parent.clone().unwrap_or_default(),
            updated_to: args.idle_for.map(time_before_now),
            newest_first,
            query: args.words.join(" "),
            ..Default::default()
        }),
        payloads: args.payloads && output == Output::Json,
        ..Default::default()
    };
    let (mut instances, mut has_more) = (Vec::new(), false);
    while instances.len() < limit {
        request.page_size = (limit - instances.len()).min(PAGE_MAX) as i32;
        let page = rpc.list_instances(request.clone()).await?.into_inner();
        // An older server ignores the newer fields of the filter.
        if page.newest_filter_field < NEEDED_FILTER_FIELD && needs_new_server {
            let text = "the server has an older version: it ignores --parent and --idle-for, and it lists the oldest \
                        instances first; update the server, or use --oldest-first";
            return Err(Failure::new(Reason::Refused, text).into());
        }
        if page.newest_filter_field < QUERY_FIELD && !args.words.is_empty() {
            let text = "the server has an older version, which ignores FILTER; update the server, or use the options";
            return Err(Failure::new(Reason::Refused, text).into());
        }
        instances.extend(page.instances);
        has_more = !page.next_after.is_empty();
        if !has_more {
            break;
        }
        request.after = page.next_after;
    }
    Ok(InstanceList { instances, has_more })
}

#[derive(PartialEq)]
struct InstanceList {
    instances: Vec<own::Instance>,
    has_more: bool,
}

impl InstanceList {
    fn print(&self, output: Output) -> anyhow::Result<()> {
        let InstanceList { instances, has_more } = self;
        match output {
            Output::Table => {
                let hint = if *has_more { "there are more; see --limit and --all\n" } else { "" };
                output::print(&(output::instances(instances) + hint))
            }
            Output::Json => {
                let instances: Vec<Value> = instances.iter().map(output::instance_json).collect();
                output::print_json(&json!({ "instances": instances, "hasMore": has_more }))
            }
        }
    }
}
