//! Operations on task hubs: create and delete them (R2.97), change their settings, and count their work items.

use std::collections::BTreeMap;

use durahub_cluster::AdmissionClass;
use durahub_engine::command::{ClearHub, CreateHub, DeleteHub, SetFrozen};
use durahub_engine::state::HubRecord;
use durahub_engine::{Command, HubId, Reply, read};
use durahub_proto::ErrorReason;
use durahub_runtime::partition::state_machine::EngineView;
use durahub_runtime::partition::state_machine::VersionGate as _;
use durahub_runtime::policy::handlers::is_handler;
use durahub_runtime::policy::hub_settings::{self, FROZEN};
use durahub_runtime::policy::idle_entities::{self, IdleRules, RULES_MAX};
use futures::future::try_join_all;
use tonic::Status;

use crate::admission::admission_class;
use crate::{Api, HubBacklog, propose, propose_admitted, status};

/// Maximum length of a task hub's name, in characters.
const HUB_NAME_LENGTH: usize = 64;

impl Api {
    /// Creates a task hub that the configuration names, unless the task hub exists. Returns the number of the task hub.
    /// The call succeeds even if the node is short of disk space or memory.
    ///
    /// # Errors
    /// If the name is invalid or the metadata group cannot be reached.
    pub async fn create_hub(&self, name: &str) -> Result<HubId, Status> {
        let command = CreateHub { name: name.to_owned(), ..Default::default() };
        self.propose_create_hub(command, AdmissionClass::Always).await
    }

    /// Creates a task hub for a client, unless the task hub exists. With `recreate`, an existing task hub and all its
    /// instances are deleted first.
    async fn create_hub_for_client(&self, name: &str, recreate: bool) -> Result<HubId, Status> {
        let command = CreateHub { name: name.to_owned(), recreate, ..Default::default() };
        let class = admission_class(&Command::CreateHub(command.clone()));
        self.propose_create_hub(command, class).await
    }

    async fn propose_create_hub(
        &self,
        command: CreateHub,
        class: AdmissionClass,
    ) -> Result<HubId, Status> {
        let (name, recreate) = (command.name.clone(), command.recreate);
        check_hub_name(&name)
            .map_err(|remedy| Status::invalid_argument(format!("taskhub: {remedy}")))?;
        // If the task hub exists, the node proposes no command. Therefore the call succeeds even if the node is short of
        // disk space or memory (R2.97), and the log only contains new task hubs.
        if !recreate && let Some(hub) = self.read_hub(&name).await? {
            return Ok(hub.id);
        }
        let command = CreateHub { settings: hub_settings::initial(), ..command };
        let command = self.0.metadata.encode_upkeep(Command::CreateHub(command));
        match propose_admitted(&self.0.metadata, command, class).await? {
            Reply::Hub { id } => {
                if recreate {
                    self.close_deleted_hub(&name).await;
                }
                match class {
                    // Task hubs from the configuration are no news to the operator, so `debug` is enough.
                    AdmissionClass::Always if !recreate => {
                        tracing::debug!(hub = name, id, "task hub created")
                    }
                    _ => {
                        tracing::info!(hub = name, id, recreate, "task hub created")
                    }
                }
                Ok(id)
            }
            other => Err(Status::internal(format!("unexpected reply: {other:?}"))),
        }
    }

    /// Informs all partitions about a deleted task hub. Each partition then rejects calls for this task hub, and
    /// begins to delete its rows. Without this step, a node that has not yet noticed the deletion could create
    /// instances in a deleted task hub.
    async fn close_deleted_hub(&self, name: &str) {
        let closing = async {
            let deleted =
                self.0.metadata.read(|rows| read::deleted_hubs(&EngineView(rows))).await?;
            let proposals =
                deleted.iter().filter(|hub| hub.name.eq_ignore_ascii_case(name)).flat_map(|hub| {
                    let command = Command::ClearHub(ClearHub { hub: hub.id });
                    self.0
                        .partitions
                        .all()
                        .iter()
                        .map(move |it| it.propose(it.encode_upkeep(command.clone())))
                });
            try_join_all(proposals).await
        };
        if let Err(error) = closing.await {
            tracing::warn!(
                %error,
                "cannot close a deleted task hub now; the hub deletion will close it"
            );
        }
    }

    /// Returns the number of a task hub. If the task hub does not exist, the function creates it or returns an error,
    /// depending on the settings.
    pub async fn resolve_hub(&self, name: &str) -> Result<HubId, Status> {
        match self.find_hub(name).await? {
            Some(hub) => Ok(hub),
            None if self.0.settings.dynamic_hubs => {
                Box::pin(self.create_hub_for_client(name, false)).await
            }
            // The protocol contract prescribes the beginning of this error text (R1.9).
            None => Err(ErrorReason::HubNotFound.error(format!(
                "Task hub not found: {name:.200}. `durahub hub list` shows the task hubs, and `durahub hub create` \
                 adds one"
            ))),
        }
    }

    /// Returns the number of a task hub, or `None` if the task hub does not exist. Never creates a task hub.
    pub async fn find_hub(&self, name: &str) -> Result<Option<HubId>, Status> {
        if let Some(hub) = self.known_hub(name) {
            return Ok(Some(hub));
        }
        // The local copy of the metadata may be out of date: another node may have created the task hub a moment ago.
        Ok(Box::pin(self.read_hub(name)).await?.map(|hub| hub.id))
    }

    /// Returns the number of a task hub from the local copy of the metadata.
    pub fn known_hub(&self, name: &str) -> Option<HubId> {
        self.0.metadata.read_stale(|rows| read::hub(&EngineView(rows), name)).map(|hub| hub.id)
    }

    /// Reads a task hub. The result includes all changes that were committed before the call.
    pub(crate) async fn read_hub(&self, name: &str) -> Result<Option<HubRecord>, Status> {
        let hub = self.0.metadata.read(|rows| read::hub(&EngineView(rows), name)).await;
        hub.map_err(status::from_cluster_error)
    }

    pub async fn create_task_hub(&self, name: &str, recreate: bool) -> Result<(), Status> {
        self.check_hub_calls()?;
        self.create_hub_for_client(name, recreate).await.map(drop)
    }

    /// Deletes a task hub. Clients can use its name for a new task hub at once. The instances of the deleted task hub
    /// are deleted in the background.
    pub async fn delete_task_hub(&self, name: &str) -> Result<(), Status> {
        self.check_hub_calls()?;
        if self.read_hub(name).await?.is_some() {
            let command = Command::DeleteHub(DeleteHub { name: name.to_owned() });
            propose(&self.0.metadata, command).await?;
            tracing::info!(hub = name, "task hub deleted");
        }
        self.close_deleted_hub(name).await;
        Ok(())
    }

    /// Fails if clients may not create or delete task hubs.
    fn check_hub_calls(&self) -> Result<(), Status> {
        if self.0.settings.hub_calls {
            return Ok(());
        }
        Err(Status::permission_denied(
            "clients may not create or delete task hubs; start the server with --task-hub-calls=true to allow it",
        ))
    }

    /// Waits until the local copy of the metadata has all changes that were committed before the call.
    pub async fn catch_up_with_hubs(&self) -> Result<(), Status> {
        match self.0.metadata.prepare_read().await.map_err(status::from_cluster_error)? {
            true => Ok(()),
            false => Err(Status::unavailable("this node is still catching up; repeat the call")),
        }
    }

    /// Changes settings of a task hub. Returns warnings about values that are probably not meant.
    pub(crate) async fn set_settings(
        &self,
        name: &str,
        values: &BTreeMap<String, String>,
    ) -> Result<Vec<String>, Status> {
        let not_found = || ErrorReason::HubNotFound.error(format!("Task hub not found: {name}"));
        let HubRecord { id, settings, .. } = self.read_hub(name).await?.ok_or_else(not_found)?;
        let mut change = hub_settings::change_of(name, values).map_err(Status::invalid_argument)?;
        if change.values.keys().any(|name| name.starts_with(idle_entities::PREFIX))
            && IdleRules::after(&settings, &change.values).count() > RULES_MAX
        {
            return Err(ErrorReason::LimitReached.error(format!(
                    "a task hub has at most {RULES_MAX} times for entities; remove one with the value default, or combine names with *")));
        }
        let has_handlers = change.values.keys().any(|name| is_handler(name));
        let view = self.view(name, false).await?;
        let mut warnings = Box::pin(view.misspelt_entities(&change.values)).await;
        if has_handlers {
            Api::check_handlers(settings, &mut change.values)?;
            warnings.extend(Box::pin(view.misspelt_handlers(&change.values)).await);
        }
        let is_frozen = change.values.get(FROZEN).map(|value| !value.is_empty());
        let command = match change.values.is_empty() {
            true => Command::SetRetention(change.retention),
            false => Command::SetHubSettings(change),
        };
        // If the call fails halfway, the task hub must show as frozen while one of its partitions is.
        if is_frozen == Some(false) {
            self.freeze_partitions(id, false).await?;
        }
        propose(&self.0.metadata, command).await?;
        if is_frozen == Some(true) {
            self.freeze_partitions(id, true).await?;
        }
        if has_handlers {
            self.copy_end_rules(id).await?;
        }
        tracing::info!(hub = name, changes = ?values, "settings of the task hub changed");
        let hub = self.read_hub(name).await?.ok_or_else(not_found)?;
        if is_frozen.is_some_and(|is_frozen| is_frozen != hub.is_frozen()) {
            self.freeze_partitions(id, hub.is_frozen()).await?;
            return Err(Status::aborted(
                "another call has changed the setting frozen meanwhile; look at the task hub again",
            ));
        }
        warnings.extend(hub_settings::contradiction(&hub));
        Ok(warnings)
    }

    async fn freeze_partitions(&self, hub: HubId, is_frozen: bool) -> Result<(), Status> {
        let command = || Command::SetFrozen(SetFrozen { hub, is_frozen });
        let proposals = self.0.partitions.all().iter().map(|it| propose(it, command()));
        try_join_all(proposals).await.map(drop).map_err(|status| {
            let text = format!(
                "the task hub may be frozen in only some partitions; repeat the call: {}",
                status.message()
            );
            ErrorReason::of(&status).error(text)
        })
    }

    /// Whether a task hub is frozen, from the local copy of the metadata.
    pub(crate) fn is_frozen(&self, hub: HubId) -> bool {
        let read = self.0.metadata.try_read_stale(|rows| read::hub_frozen(&EngineView(rows), hub));
        read.unwrap_or_default()
    }

    /// Counts the work items of a task hub in the whole cluster: those that wait, and those that a worker is executing.
    pub async fn count_work_items(&self, hub: HubId) -> Result<HubBacklog, Status> {
        self.0.dispatch.leaders().backlog(hub).await.map_err(|error| {
            Status::unavailable(format!(
                "the work items of the task hub cannot be counted now: {error}; repeat the call"
            ))
        })
    }

    /// Waits until this node learns that a task hub was deleted.
    pub async fn hub_deleted(&self, hub: HubId) {
        self.0.dispatch.wait_until_hub_deleted(hub).await;
    }
}

pub fn check_hub_name(name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if name.is_empty() || name.len() > HUB_NAME_LENGTH || !name.chars().all(is_allowed) {
        return Err(format!(
            "a name must have 1 to {HUB_NAME_LENGTH} characters: letters, digits, '-' and '_'"
        ));
    }
    Ok(())
}
