//! `durahub instance purge`: deletes ended instances.

use durahub_api::actions::no_effect;
use durahub_api::model::{Action, InstanceStatus};
use durahub_base::telemetry::logs;
use durahub_proto::{ErrorReason, wire};
use serde_json::json;
use wire::purge_instances_request::Request as Selection;

use super::{Filter, PurgeArgs, read, statuses};
use crate::connect::{Rpc, ServerArgs};
use crate::failure::{Failure, Reason};
use crate::rest::Rest;
use crate::values::Period;
use crate::{confirm, output};

pub(super) async fn run(
    rest: &Rest,
    server: &ServerArgs,
    task_hub: &str,
    args: PurgeArgs,
) -> anyhow::Result<()> {
    let (mut rpc, mut filter) = (rest.rpc(), args.filter);
    // A list includes the whole day. A script that purges must not delete more than it always has.
    if let Some(Period { first, last }) = filter.created_to.filter(|it| it.first != it.last) {
        output::note(&format!(
            "--created-to means {first} here; to purge this day too, write {last}"
        ));
        filter.created_to = Some(Period { first, last: first });
    }
    let filtered =
        !filter.status.is_empty() || filter.created_from.is_some() || filter.created_to.is_some();
    if args.ids.is_empty() && !filtered && !args.all {
        let text = "no instances are selected; pass instance ids, --status, --created-from, --created-to or --all";
        return Err(Failure::usage(text).into());
    }
    let ids = args.ids;
    let selection = if ids.is_empty() {
        if !args.yes && confirm::has_terminal() {
            confirm_filter(
                rest,
                &filter,
                task_hub,
                if args.options.recursive { "recursive purge" } else { "purge" },
            )
            .await?;
        }
        let timeout = args.timeout.map(|time| {
            prost_types::Duration::try_from(time)
                .map_err(|_| Failure::usage("--timeout is too long; use a shorter time"))
        });
        Selection::PurgeInstanceFilter(wire::PurgeInstanceFilter {
            created_time_from: filter.created_from,
            created_time_to: filter.created_to.map(|it| it.last),
            runtime_status: statuses(&filter.status),
            timeout: timeout.transpose()?,
        })
    } else {
        Selection::InstanceBatch(wire::InstanceBatch { instance_ids: ids.clone() })
    };
    let request = wire::PurgeInstancesRequest {
        request: Some(selection),
        recursive: args.options.recursive,
        ..Default::default()
    };
    let problems = find_unpurgeable(&mut rpc, &ids).await?;
    let answer = rpc.purge_instances(request).await.map_err(Failure::from)?.into_inner();
    let (count, complete) = (answer.deleted_instance_count, answer.is_complete.unwrap_or(true));
    let is_missing = problems.iter().all(|problem| problem.reason == Reason::NotFound);
    if !ids.is_empty() && count == 0 && !(server.idempotent && is_missing) {
        let reason = if is_missing { Reason::NotFound } else { Reason::Unchanged };
        let first = problems.iter().find(|it| it.reason == reason);
        // `problems` never lists a missing entity, because the server does not say whether an entity existed.
        let texts = problems.iter().map(|problem| format!("; {problem}")).collect::<String>();
        return Err(Failure::new(reason, format!("nothing was purged{texts}"))
            .because(first.map_or(Some(ErrorReason::EntityNotFound), |it| it.error_reason))
            .into());
    }
    problems.iter().for_each(|problem| logs::print_error(&format!("not purged: {problem}\n")));
    let kept = answer.kept_instance_count;
    if kept > 0 {
        output::note(&format!(
            "unfinished compensations keep {}; repair or waive the handlers that `durahub instance list due:yes` shows",
            output::instances_count(kept as u64, true)
        ));
    }
    let hint = if complete {
        ""
    } else {
        "; --timeout ended the purge early, run the command again to purge the other instances"
    };
    let text = format!("{} purged{hint}\n", output::instances_count(count as u64, true));
    let json =
        json!({ "deletedInstanceCount": count, "isComplete": complete, "keptInstanceCount": kept });
    server.output.print(&text, &json)
}

/// Returns an error for each instance that cannot be purged because it does not exist or has not ended.
async fn find_unpurgeable(rpc: &mut Rpc, ids: &[String]) -> Result<Vec<Failure>, Failure> {
    let mut problems = Vec::new();
    // Entities can be purged at any time. Their ids begin with @.
    for id in ids.iter().filter(|id| !id.starts_with('@')) {
        match read::get_state(rpc, id, false).await {
            Ok(state) => problems.extend(
                no_effect(Action::Purge, state.orchestration_status().into()).map(|it| {
                    Failure::new(
                        Reason::Unchanged,
                        format!("instance {} {}", output::escape_controls(id), it.reason),
                    )
                    .because(it.error_reason)
                }),
            ),
            Err(failure) if failure.reason == Reason::NotFound => problems.push(failure),
            Err(failure) => return Err(failure),
        }
    }
    Ok(problems)
}

/// Asks a person at a terminal, with the number of instances that the filter selects.
async fn confirm_filter(
    rest: &Rest,
    filter: &Filter,
    task_hub: &str,
    change: &str,
) -> anyhow::Result<()> {
    let ended = [InstanceStatus::Completed, InstanceStatus::Failed, InstanceStatus::Terminated];
    let status: Vec<_> = ended
        .into_iter()
        .filter(|it| filter.status.is_empty() || filter.status.contains(it))
        .collect();
    if status.is_empty() {
        return Ok(());
    }
    let query = Filter { status, ..*filter }.words().join(" ");
    let count = rest.get(&["count"]).with("q", query).read().await;
    confirm::ask_to_delete(count, task_hub, change)
}
