//! Schedules of the .NET and Python SDKs. Each schedule is an entity `@schedule@ID` that signals itself for its next
//! run.

use durahub_proto::wire;
use serde::Serialize;
use serde_json::Value;
use tonic::Status;
use utoipa::ToSchema;

use crate::model::{HubView, Items, MINUTE, Time, excerpt};

/// Beginning of the entity id of every schedule.
pub const SCHEDULE_PREFIX: &str = "@schedule@";

/// A schedule.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Schedule {
    pub schedule_id: String,
    pub state: ScheduleState,
    pub orchestration_name: Option<String>,
    /// Time between two runs, in the form `[days.]hh:mm:ss`.
    pub interval: Option<String>,
    pub last_run_at: Option<Time>,
    pub next_run_at: Option<Time>,
    /// Input of each run.
    pub input: Option<String>,
}

/// State of a schedule. `overdue`: the next run is over a minute late. `unknown`: the entity has another form of state.
#[derive(Clone, Debug, Serialize, ToSchema, Copy, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub enum ScheduleState {
    Active,
    Overdue,
    Paused,
    Unknown,
}

/// A change of a schedule.
#[derive(Clone, Copy, Debug)]
pub enum ScheduleChange {
    Pause,
    Resume,
    Delete,
}

impl HubView {
    /// Returns the schedules whose ids begin with `prefix`, in the order of their ids.
    pub async fn schedules(
        &self,
        prefix: &str,
        page: &str,
        limit: usize,
    ) -> Result<Items<Schedule>, Status> {
        let Items { items, next } =
            self.entities_with_states(&format!("{SCHEDULE_PREFIX}{prefix}"), page, limit).await?;
        Ok(Items { items: items.iter().map(|entity| self.schedule_of(entity)).collect(), next })
    }

    fn schedule_of(&self, entity: &wire::EntityMetadata) -> Schedule {
        let state: Value = entity
            .serialized_state
            .as_ref()
            .and_then(|it| serde_json::from_str(it.as_str()).ok())
            .unwrap_or_default();
        let time = |field: &str| state[field].as_str().and_then(Time::parse);
        let setting = |field: &str| state["ScheduleConfiguration"][field].as_str();
        Schedule {
            schedule_id: entity.instance_id[SCHEDULE_PREFIX.len()..].to_owned(),
            state: match state["Status"].as_u64() {
                Some(1) if time("NextRunAt").is_some_and(|next| next.age() > MINUTE) => {
                    ScheduleState::Overdue
                }
                Some(1) => ScheduleState::Active,
                Some(2) => ScheduleState::Paused,
                _ => ScheduleState::Unknown,
            },
            orchestration_name: setting("OrchestrationName").map(|name| excerpt(name).to_owned()),
            interval: setting("Interval").map(|interval| excerpt(interval).to_owned()),
            last_run_at: time("LastRunAt"),
            next_run_at: time("NextRunAt"),
            input: self.visible(setting("OrchestrationInput")),
        }
    }

    /// Returns the entity operations that change a schedule. The two SDKs use different names, and the queued signal
    /// for the next run shows which SDK is in use. Without this signal, the result has both names; each SDK rejects
    /// one.
    pub(crate) async fn schedule_operations(
        &self,
        id: &str,
        change: ScheduleChange,
    ) -> Result<Vec<&'static str>, Status> {
        let queued = self.entity(&format!("{SCHEDULE_PREFIX}{id}")).await?.operations;
        let has = |name: &str| queued.iter().any(|operation| operation.name == name);
        let (dotnet, python) = match change {
            ScheduleChange::Pause => ("PauseSchedule", "pause_schedule"),
            ScheduleChange::Resume => ("ResumeSchedule", "resume_schedule"),
            ScheduleChange::Delete => return Ok(vec!["delete"]),
        };
        Ok(match (has("RunSchedule"), has("run_schedule")) {
            (true, false) => vec![dotnet],
            (false, true) => vec![python],
            _ => vec![dotnet, python],
        })
    }
}
