//! Tells the partitions which answers of calls without a key have reached their callers, so that they can evict these.
//!
//! One command reports many answers. If a report is lost, its answers stay until their expiry.

use std::collections::BTreeMap;
use std::time::Duration;

use durahub_engine::Command;
use durahub_engine::command::{DeliveredAnswer, MarkDelivered};
use parking_lot::Mutex;

use crate::{Api, propose};

const REPORT_DELAY: Duration = Duration::from_millis(100);
/// A partition without a leader must not hold up the reports to the others.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of answers in one command.
const ANSWERS_AT_ONCE: usize = 512;

#[derive(Default)]
pub(crate) struct DeliveredAnswers {
    waiting: Mutex<Vec<DeliveredAnswer>>,
    /// Locked while a report is on its way.
    reporting: tokio::sync::Mutex<()>,
}

impl DeliveredAnswers {
    pub(crate) fn has_unreported(&self) -> bool {
        !self.waiting.lock().is_empty() || self.reporting.try_lock().is_err()
    }
}

impl Api {
    pub(crate) fn add_delivered_answer(&self, answer: DeliveredAnswer) {
        let mut waiting = self.0.delivered_answers.waiting.lock();
        waiting.push(answer);
        if waiting.len() > 1 {
            return;
        }
        let api = self.clone();
        tokio::spawn(async move {
            let report = async {
                tokio::time::sleep(REPORT_DELAY).await;
                api.report_delivered_answers().await;
            };
            tokio::select! {
                () = report => {}
                () = api.wait_for_shutdown() => {}
            }
        });
    }

    /// Also waits for an earlier report.
    pub(crate) async fn report_delivered_answers(&self) {
        let _reporting = self.0.delivered_answers.reporting.lock().await;
        let waiting = std::mem::take(&mut *self.0.delivered_answers.waiting.lock());
        let mut by_partition = BTreeMap::new();
        for answer in waiting {
            let partition = self.0.partitions.of(answer.at.hub, &answer.at.instance);
            let (_, answers) =
                by_partition.entry(partition.id()).or_insert_with(|| (partition, Vec::new()));
            answers.push(answer);
        }
        let mut reports = Vec::new();
        for (partition, answers) in by_partition.into_values() {
            for part in answers.chunks(ANSWERS_AT_ONCE) {
                reports.push(propose(
                    partition,
                    Command::MarkDelivered(MarkDelivered { answers: part.to_vec() }),
                ));
            }
        }
        let _ = tokio::time::timeout(REPORT_TIMEOUT, futures::future::join_all(reports)).await;
    }
}
