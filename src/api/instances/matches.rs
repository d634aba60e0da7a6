//! The matches of a filter as a whole: their number, and the reason why there are none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use durahub_base::input::choice::most_similar;
use durahub_base::input::words::{clean, key_and_value, quote, unquote, words};
use durahub_engine::read::{
    CountByName, CountRuns, ListFilter, ListInstances, TextCondition, TextField,
};
use durahub_proto::wire::OrchestrationStatus;
use durahub_runtime::policy::hub_settings::{KEEP_GENERATIONS, kept_generations};
use futures::FutureExt as _;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tonic::Status;
use utoipa::ToSchema;

use super::filter;
use super::list::StateDetail;
use crate::hub_settings::change_of;
use crate::model::{HubView, Instance, InstanceStatus, Time, excerpt, short_error_type};
use crate::pages::{PAGE_MAX, PageToken};
use crate::read_partition;

/// Maximum number of pages that one count reads.
const COUNTED_PAGES: usize = 20;

/// The node reuses the count of a dashboard page this many times as long as the count has taken.
const LIFETIME_FACTOR: u32 = 30;

/// Number of recent instances in which the node looks for near matches.
const SAMPLE: usize = 200;

/// The number of orchestrations that match a filter.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Count {
    pub count: u64,
    /// Null if the count is complete. Otherwise, pass this value as `page`, and add the next count.
    pub next: Option<String>,
}

impl HubView {
    pub async fn count(&self, query: &str, page: &str) -> Result<Count, Status> {
        self.count_pages(query, page, COUNTED_PAGES).await
    }

    /// Like [`HubView::count`], but cheap enough for a page that updates itself.
    pub async fn recent_count(&self, query: &str) -> Result<Arc<Count>, Status> {
        // A stored count must not bypass the check of the caller's role.
        self.parse_filter(query, Time::now())?;
        let read = async {
            let began = Instant::now();
            Ok((self.count_pages(query, "", 1).await?, began.elapsed() * LIFETIME_FACTOR))
        };
        self.shared().match_counts.get((self.id, query.to_owned()), read).await
    }

    async fn count_pages(&self, query: &str, page: &str, pages: usize) -> Result<Count, Status> {
        let list = self.parse_filter(query, Time::now())?;
        let mut after = PageToken::parse("page", Some(&page.into()), list.order)?;
        let by_status =
            ListFilter { statuses: list.statuses.clone(), ..self.parse_filter("", Time::now())? };
        if list == by_status && after.is_none() {
            let counts = self.counts().await?;
            let is_listed = |it: &InstanceStatus| {
                list.statuses.is_empty() || list.statuses.contains(&it.wire().into())
            };
            if counts.is_complete {
                let statuses = InstanceStatus::ALL.into_iter().filter(is_listed);
                return Ok(Count {
                    count: statuses.map(|it| counts.total.of(it)).sum(),
                    next: None,
                });
            }
        }
        if after.is_none()
            && let Some(count) = self.count_by_name(&list).boxed().await?
        {
            return Ok(Count { count, next: None });
        }
        let mut count = 0;
        for _ in 0..pages {
            let _search = self.api.0.search_slots.acquire().await;
            let query = ListInstances { list: list.clone(), ..Default::default() };
            let page = self.api.read_page(query, after, PAGE_MAX).boxed().await?;
            (count, after) = (count + page.entries.len() as u64, page.next);
            if after.is_none() {
                break;
            }
        }
        Ok(Count { count, next: PageToken::encode_next(list.order, after) })
    }

    /// Returns `None` if the stored counts cannot answer.
    async fn count_by_name(&self, list: &ListFilter) -> Result<Option<u64>, Status> {
        let Some(query) = CountByName::of(list) else { return Ok(None) };
        Ok(self.api.read_all(query).await?.into_iter().map(|it| it.count).sum())
    }

    /// Counts the ended instances, the replaced runs and the entities that retention would purge at once because these settings shorten it.
    pub async fn count_expiring(&self, values: &BTreeMap<String, String>) -> Result<Count, Status> {
        use InstanceStatus::{Completed, Failed, Terminated};
        let change = change_of(&self.name, values).map_err(Status::invalid_argument)?;
        let new = change.retention;
        let (current, defaults) =
            (self.settings()?.retention, self.api.0.settings.policy.get().retention);
        let mut total = Box::pin(self.count_idle_entities(&change.values)).await?;
        for (status, of_runs, new, default) in [
            (Completed, OrchestrationStatus::Completed, new.completed, defaults.completed),
            (Failed, OrchestrationStatus::Failed, new.failed, defaults.failed),
            (Terminated, OrchestrationStatus::Terminated, new.terminated, defaults.terminated),
        ] {
            let new = new.and_then(|it| it.milliseconds.map(Duration::from_millis).or(default));
            let old = Duration::from_millis(current[&status].milliseconds);
            if let Some(new) = new.filter(|new| !new.is_zero() && (old.is_zero() || *new < old)) {
                let query = format!("status:{} ended:..-{}ms", status.name(), new.as_millis());
                let Count { count, next } = self.count(&query, "").await?;
                let runs = Box::pin(self.count_replaced_runs(of_runs, new)).await;
                total = Count { count: total.count + count + runs, next: total.next.or(next) };
            }
        }
        Ok(total)
    }

    /// Returns the old and the new number of kept generations, if these settings lower it.
    pub async fn fewer_generations(
        &self,
        values: &BTreeMap<String, String>,
    ) -> Result<Option<(u32, u32)>, Status> {
        let change = change_of(&self.name, values).map_err(Status::invalid_argument)?;
        let before = kept_generations(&self.api.existing_hub(&self.name).await?.settings);
        let after = kept_generations(&change.values);
        Ok((change.values.contains_key(KEEP_GENERATIONS) && after < before)
            .then_some((before, after)))
    }

    /// A node of the previous version does not know the query, so a partition without an answer counts nothing.
    async fn count_replaced_runs(&self, status: OrchestrationStatus, age: Duration) -> u64 {
        let age = i64::try_from(age.as_nanos()).unwrap_or(i64::MAX);
        let query = CountRuns {
            hub: self.id,
            status: status as u32,
            ended_by: Time::now().0.saturating_sub(age),
        };
        let reads = self.api.0.partitions.all().iter().map(|it| read_partition(it, query.clone()));
        join_all(reads).await.into_iter().flatten().map(|it| it.count).sum()
    }

    /// Returns sentences about the words of a filter. For an empty list, they name near matches.
    pub async fn filter_notes(&self, query: &str, is_empty: bool) -> Vec<String> {
        let mut notes = Vec::new();
        if !is_empty {
            return notes;
        }
        let near = self.near_matches(query).await.into_iter();
        notes.extend(
            near.map(|(word, better)| {
                format!("did you mean {better} instead of {}?", excerpt(&word))
            }),
        );
        let has_word = |key: &str| {
            words(query)
                .into_iter()
                .filter_map(key_and_value)
                .any(|(it, _)| it.eq_ignore_ascii_case(key))
        };
        if (has_word("error") || has_word("message"))
            && !has_word("retrying")
            && self
                .count_pages(&format!("{query} retrying:yes"), "", 1)
                .await
                .is_ok_and(|it| it.count > 0)
        {
            notes.push(
                "some instances are retrying a step with this error; add retrying:yes".to_owned(),
            );
        }
        notes
    }

    /// Returns the words that match no recent instance, each with a similar word that does.
    pub async fn near_matches(&self, query: &str) -> Vec<(String, String)> {
        let (query, mut found, mut samples) = (clean(query), Vec::new(), BTreeMap::new());
        for word in words(&query) {
            let condition =
                key_and_value(word).and_then(|(key, raw)| filter::text_condition(key, raw).ok()?);
            let Some(condition) = condition else { continue };
            let is_of_errors =
                matches!(condition.field(), TextField::ErrorType | TextField::ErrorMessage);
            let among = if is_of_errors { "status:failed" } else { "" };
            if !samples.contains_key(among) {
                samples.insert(among, self.sample(among).await.unwrap_or_default());
            }
            let mut known: BTreeSet<_> =
                samples[among].iter().filter_map(|it| text_of(it, &condition)).collect();
            let names = match condition.field() {
                TextField::Name => self.counts().await.unwrap_or_default().by_name,
                _ => BTreeMap::new(),
            };
            known.extend(names.keys().map(String::as_str));
            let better = near_match(word, &condition, &known, &samples[among]);
            found.extend(
                better.filter(|better| better != word).map(|better| (word.to_owned(), better)),
            );
        }
        found
    }

    async fn sample(&self, query: &str) -> Result<Vec<Instance>, Status> {
        let page = self
            .scan(&self.parse_filter(query, Time::now())?, None, SAMPLE, StateDetail::Excerpts)
            .await?;
        Ok(page.entries.into_iter().map(|row| self.listed_instance(row)).collect())
    }
}

fn text_of<'a>(instance: &'a Instance, condition: &TextCondition) -> Option<&'a str> {
    match condition.field() {
        TextField::Name => Some(&instance.name),
        TextField::Id => Some(&instance.instance_id),
        TextField::Parent => instance.parent_instance_id.as_deref(),
        TextField::Version => instance.version.as_deref(),
        TextField::Tag => instance.tags.get(&condition.tag).map(String::as_str),
        TextField::ErrorType => Some(short_error_type(&instance.failure.as_ref()?.error_type)),
        TextField::ErrorMessage | TextField::CustomStatus => None,
    }
}

fn near_match(
    word: &str,
    condition: &TextCondition,
    known: &BTreeSet<&str>,
    sample: &[Instance],
) -> Option<String> {
    let ((key, raw), pattern) = (key_and_value(word)?, condition.patterns.first()?);
    if known.iter().any(|text| condition.patterns.iter().any(|pattern| pattern.matches(text))) {
        return None;
    }
    if condition.field() == TextField::Tag && known.is_empty() {
        let tags = sample.iter().flat_map(|it| it.tags.keys()).map(String::as_str);
        let tag = quote(most_similar(&condition.tag, tags)?);
        // The option `--tag` puts the key and the value into one pair of quotes.
        return Some(match raw.split_once('=')? {
            (key, value) if unquote(key).is_ok() => format!("tag:{tag}={value}"),
            _ => format!("tag:{tag}={}", quote(unquote(raw).ok()?.split_once('=')?.1)),
        });
    }
    let typed = pattern.parts.concat();
    let contains =
        |text: &&str| !typed.is_empty() && text.to_lowercase().contains(&typed.to_lowercase());
    let similar = most_similar(&typed, known.iter().copied())
        .or_else(|| known.iter().copied().find(contains));
    let mut messages = sample.iter().filter_map(|it| it.failure.as_ref()?.error_message.as_deref());
    match (condition.field(), similar) {
        (TextField::Tag, Some(value)) => {
            Some(format!("tag:{}={}", quote(&condition.tag), quote(value)))
        }
        (_, Some(value)) => Some(format!("{key}:{}", quote(excerpt(value)))),
        (TextField::ErrorType, None) if messages.any(|it| contains(&it)) => {
            Some(format!("message:{raw}"))
        }
        _ => None,
    }
}
