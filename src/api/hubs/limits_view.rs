//! The limits of a task hub, with the work that runs and waits.

use durahub_base::input::choice;
use durahub_engine::state::NamePattern;
use durahub_proto::own;
use durahub_runtime::policy::limit_options::{LimitOption, lift_notes};
use futures::FutureExt as _;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tonic::Status;
use utoipa::ToSchema;

use super::limits::REPORT_TIME;
use crate::Api;
use crate::model::{HubView, ItemKind, UncountedWork, excerpt};

/// The work to which a limit applies.
#[derive(Clone, Debug)]
pub struct LimitTarget(own::Limit);

impl LimitTarget {
    pub const KINDS: [&str; 3] = ["activity", "orchestration", "entity"];

    pub fn new(kind: &str, name: &str, per_tag: &str) -> Result<LimitTarget, Status> {
        let kinds = [own::WorkKind::Activity, own::WorkKind::Orchestrator, own::WorkKind::Entity];
        let index = choice::one_of(kind, &[0, 1, 2], |index| Self::KINDS[index]);
        let index = index.map_err(|remedy| Status::invalid_argument(format!("kind: {remedy}")))?;
        let (kind, name, per_tag) = (kinds[index].into(), name.to_owned(), per_tag.to_owned());
        Ok(LimitTarget(own::Limit { kind, name, per_tag, ..Default::default() }))
    }

    pub fn kind(&self) -> &'static str {
        self.0.kind_name()
    }

    pub(super) fn work_kind(&self) -> own::WorkKind {
        self.0.kind()
    }

    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Whether a limit for this work can have an option.
    pub fn has(&self, option: &LimitOption) -> bool {
        option.kinds.contains(&self.0.kind()) && (option.is_per_tag || self.0.per_tag.is_empty())
    }

    pub fn per_tag(&self) -> Option<&str> {
        Some(self.0.per_tag.as_str()).filter(|tag| !tag.is_empty())
    }
}

/// The numbers of a limit. It needs `concurrent`, `perSecond`, `batch`, a lease, a timeout, a deadline, `once` or an option for retries.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct LimitSettings {
    /// How many may run at the same time. With 0, the limit is paused.
    #[schema(example = 5)]
    pub concurrent: Option<u32>,
    /// How many may start per second.
    pub per_second: Option<f64>,
    /// Time for which work counts as running after its worker or its leader is lost. Default: 30 seconds.
    pub grace_milliseconds: Option<u64>,
    /// An activity without a result is sent again after this time.
    pub lease_milliseconds: Option<u64>,
    /// An attempt of an activity fails with `DurahubTimeout` after this time. The activity then has no lease. 0 means never,
    /// even if a pattern has a timeout.
    pub timeout_milliseconds: Option<u64>,
    /// How many operations of an entity a worker gets at once. Default: 100.
    pub batch: Option<u32>,
    /// An orchestration is cancelled this long after its planned start. 0 means never, even if a pattern has a deadline.
    pub deadline_milliseconds: Option<u64>,
    /// The server retries a failed activity for this time after its first failure. -1 means forever. 0 means never, even if a
    /// pattern has a time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_for_milliseconds: Option<i64>,
    /// The server does not retry an error whose type or message contains one of these texts. Those of a pattern apply too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retry_except: Vec<String>,
    /// No start replaces an orchestration with this name that runs or has completed. False exempts it from the rule of a pattern.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub once: Option<bool>,
}

impl LimitSettings {
    /// Whether these numbers are enough for a limit.
    pub fn is_set(&self) -> bool {
        self.of(own::Limit::default()).is_set()
    }

    /// Returns the limit `target` with these numbers.
    pub fn of(&self, target: own::Limit) -> own::Limit {
        own::Limit {
            concurrent: self.concurrent,
            per_second: self.per_second,
            grace_milliseconds: self.grace_milliseconds,
            lease_milliseconds: self.lease_milliseconds,
            timeout_milliseconds: self.timeout_milliseconds,
            batch: self.batch,
            deadline_milliseconds: self.deadline_milliseconds,
            retry_for_milliseconds: self.retry_for_milliseconds,
            retry_except: self.retry_except.clone(),
            once: self.once,
            ..target
        }
    }
}

impl From<&own::Limit> for LimitSettings {
    fn from(limit: &own::Limit) -> LimitSettings {
        LimitSettings {
            concurrent: limit.concurrent,
            per_second: limit.per_second,
            grace_milliseconds: limit.grace_milliseconds,
            lease_milliseconds: limit.lease_milliseconds,
            timeout_milliseconds: limit.timeout_milliseconds,
            batch: limit.batch,
            deadline_milliseconds: limit.deadline_milliseconds,
            retry_for_milliseconds: limit.retry_for_milliseconds,
            retry_except: limit.retry_except.clone(),
            once: limit.once,
        }
    }
}

/// A limit for the work with certain names, in the whole cluster.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Limit {
    /// `activity`, `orchestration` or `entity`.
    pub kind: String,
    /// In lower case. `*` stands for any text.
    pub name: String,
    /// Each value of this tag has its own limit.
    pub per_tag: Option<String>,
    pub settings: LimitSettings,
    pub is_paused: bool,
    /// For a paused limit: the value of `concurrent` after a resume. Null means any number.
    pub resumes_with: Option<u32>,
    /// Null for a limit without `concurrent`, which does not count its running work.
    pub running: Option<u64>,
    /// Number of work items that wait, and to which the limit applies.
    pub waiting: u64,
    /// A sentence for people if the name is probably misspelt.
    pub warning: Option<String>,
}

impl Limit {
    /// Whether this limit is paused, and covers the name of `other`.
    pub fn pauses(&self, other: &Limit) -> bool {
        self.is_paused && self.kind == other.kind && NamePattern(&self.name).matches(&other.name)
    }

    pub(super) fn of(
        limit: own::Limit,
        running: u64,
        waiting: u64,
        warning: Option<String>,
    ) -> Limit {
        Limit {
            kind: limit.kind_name().to_owned(),
            is_paused: limit.is_paused(),
            settings: LimitSettings::from(&limit),
            name: limit.name,
            per_tag: Some(limit.per_tag).filter(|tag| !tag.is_empty()),
            resumes_with: limit.resumes_with,
            running: limit.concurrent.map(|_| running),
            waiting,
            warning,
        }
    }

    /// The same limit in its stored form.
    pub fn stored(&self) -> own::Limit {
        let target =
            LimitTarget::new(&self.kind, &self.name, self.per_tag.as_deref().unwrap_or_default());
        let target = target.map(|it| it.0).unwrap_or_default();
        self.settings.of(own::Limit { resumes_with: self.resumes_with, ..target })
    }
}

/// A change of a limit.
#[derive(Clone, Debug)]
pub enum LimitChange {
    /// Keeps a pause, as each change but a resume does.
    Set(LimitSettings),
    /// Pauses, and sets the numbers that apply after the next resume.
    SetPaused(LimitSettings),
    /// Creates the limit if it does not exist.
    Pause,
    Resume,
    Lift,
}

impl HubView {
    pub async fn limits(&self) -> Result<Vec<Limit>, Status> {
        self.api.describe_limits(self, None, None).await
    }

    pub async fn limit(&self, target: &LimitTarget) -> Result<Option<Limit>, Status> {
        Ok(self.limits().await?.into_iter().find(|it| it.stored().has_same_target(&target.0)))
    }

    /// Returns the kinds of recent work with this name. A partition without a leader must not prevent a pause, so they may lack some.
    pub async fn kinds_of(&self, name: &str) -> Vec<&'static str> {
        let (health, counts) = tokio::join!(
            timeout(REPORT_TIME, self.health(Some(name)).boxed()),
            timeout(REPORT_TIME, self.counts().boxed())
        );
        let names = health.into_iter().flatten().flat_map(|it| it.names);
        let mut kinds: Vec<_> = names.map(|it| it.kind.limit_name()).collect();
        let mut orchestrators = counts.into_iter().flatten().flat_map(|it| it.by_name.into_keys());
        if orchestrators.any(|it| it.to_lowercase() == name.to_lowercase()) {
            kinds.push(ItemKind::Orchestrator.limit_name());
        }
        kinds
    }

    /// Returns the limit that a change makes of `old`.
    fn changed_limit(
        &self,
        target: own::Limit,
        change: &LimitChange,
        old: Option<own::Limit>,
    ) -> Result<own::Limit, Status> {
        let was_paused = old.as_ref().is_some_and(own::Limit::is_paused);
        let limit = match (change, old) {
            (LimitChange::SetPaused(settings), _) => settings.of(target).with_pause(true),
            (LimitChange::Set(settings), _) => {
                let limit = settings.of(target);
                let remedy = "concurrent: a limit needs this number, perSecond, a lease, a timeout, retryFor, once, a deadline or batch; to remove a limit, lift it";
                Some(limit)
                    .filter(|it| it.is_set() || was_paused)
                    .ok_or_else(|| Status::invalid_argument(remedy))?
            }
            (LimitChange::Pause, old) => old.unwrap_or(target).with_pause(true),
            (LimitChange::Resume, Some(old)) => old.with_pause(false),
            (LimitChange::Lift, Some(old)) => old.lifted(),
            (LimitChange::Resume | LimitChange::Lift, None) => {
                let (kind, name) = (target.kind_name(), excerpt(&target.name));
                return Err(Status::not_found(format!(
                    "task hub {} has no such limit for the {kind} {name}",
                    self.name
                )));
            }
        };
        let stays_paused = was_paused && !matches!(change, LimitChange::Resume);
        Ok(if stays_paused { limit.with_pause(true) } else { limit })
    }

    /// Says what lifting a limit would remove and keep.
    pub async fn preview_lift(&self, target: &LimitTarget) -> Result<Vec<String>, Status> {
        let old = self.api.stored_limit(self.id, &target.0).await?;
        Ok(old.as_ref().map(lift_notes).unwrap_or_default())
    }

    /// Returns the running work that the limit would not count after this change.
    pub async fn preview_limit(
        &self,
        LimitTarget(target): &LimitTarget,
        change: &LimitChange,
    ) -> Result<Option<UncountedWork>, Status> {
        let old = self.api.stored_limit(self.id, target).await?;
        let limit = self.changed_limit(target.clone(), change, old)?;
        Ok(self.uncounted_work(&[limit]).await?.pop())
    }
}

impl Api {
    /// Returns warnings about effects that the user may not expect.
    pub(crate) async fn change_limit(
        &self,
        hub: &HubView,
        LimitTarget(target): LimitTarget,
        change: LimitChange,
    ) -> Result<Vec<String>, Status> {
        let old = self.stored_limit(hub.id, &target).await?;
        let lifted = old.as_ref().filter(|_| matches!(change, LimitChange::Lift));
        let mut warnings = lifted.map(lift_notes).unwrap_or_default();
        let mut limit = hub.changed_limit(target, &change, old.clone())?;
        // The number 0 is a pause, and must not replace the number for the resume.
        if matches!(&change, LimitChange::Set(it) if it.concurrent == Some(0))
            && limit.resumes_with.is_none()
        {
            limit.resumes_with = old.and_then(|old| old.with_pause(true).resumes_with);
        }
        let keeps_pause = !matches!(change, LimitChange::Resume);
        warnings.extend(self.store_limit(hub, limit, keeps_pause).await?);
        Ok(warnings)
    }
}
