//! The figures of each name, from all nodes.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use durahub_engine::HubId;
use durahub_engine::read::excerpt;
use durahub_proto::peer::ask::About;
use durahub_proto::peer::ask_outcome::Outcome;
use durahub_proto::peer::{NameFigures, NameReport, NamesOf};
use futures::future::join_all;

use crate::dispatch::queue::WorkKind;
use crate::dispatch::reporting::names::{NAMES_OF_KIND_MAX, OTHER_NAMES};
use crate::dispatch::requests::client::LeaderClient;
use crate::dispatch::requests::service::LeaderService;
use crate::dispatch::work_item::read_name;

impl LeaderClient {
    /// Returns the id and the report of each node. A node that does not answer, or that has an older version, has no report.
    pub async fn name_reports(
        &self,
        hub: HubId,
        request: &NamesOf,
    ) -> Vec<(u64, Option<NameReport>)> {
        let members = self.peers.members().borrow().clone();
        let requests = members.into_iter().map(|node| async move {
            match self.ask(node, hub, About::NamesOf(request.clone())).await {
                Some(Outcome::NameReport(report)) => (node, Some(report)),
                _ => (node, None),
            }
        });
        let mut reports = join_all(requests).await;
        reports.push((self.peers.node(), Some(self.service.name_report(hub, request))));
        reports
    }
}

impl LeaderService {
    pub(super) fn name_report(&self, hub: HubId, request: &NamesOf) -> NameReport {
        let mut names = self.dispatcher.metrics.names.lock().report(hub, request);
        if request.has_open_items {
            let known = names.iter().map(|it| it.name.to_lowercase()).collect();
            let open = [WorkKind::Activity, WorkKind::Entity]
                .into_iter()
                .flat_map(|kind| self.open_items(hub, kind, &known));
            names.extend(open.filter(|it| {
                request.name.as_ref().is_none_or(|name| it.name.to_lowercase() == *name)
            }));
        }
        NameReport { names, started: self.dispatcher.queues.node_start }
    }

    /// Counts the running and waiting items by name. The report already has the spelling of the `known` names.
    fn open_items(&self, hub: HubId, kind: WorkKind, known: &BTreeSet<String>) -> Vec<NameFigures> {
        let mut loads = self.dispatcher.queues.with_hub(hub, |queue| queue.load_by_name(kind));
        loads.sort_by_key(|it| Reverse(it.running + it.waiting));
        let others = loads.split_off(loads.len().min(NAMES_OF_KIND_MAX));
        let figures = |name: &str, running, waiting| NameFigures {
            kind: kind as u32,
            name: excerpt(name).to_owned(),
            running,
            waiting,
            ..Default::default()
        };
        let named = loads.iter().map(|load| {
            let name = &load.key.class.name;
            let written = (!known.contains(name))
                .then(|| read_name(&self.dispatcher.partitions, hub, &load.example));
            figures(written.flatten().as_ref().unwrap_or(name), load.running, load.waiting)
        });
        let rest = figures(
            OTHER_NAMES,
            others.iter().map(|it| it.running).sum(),
            others.iter().map(|it| it.waiting).sum(),
        );
        named.chain((!others.is_empty()).then_some(rest)).collect()
    }
}
