//! Finds the task hub of a `durahub hub` command.
//!
//! A script can lose an argument through an empty variable. So only commands that change nothing assume the task hub `default`, and
//! those that delete a task hub ignore the environment too.

use clap::Args;

use super::connect::{HUB_VARIABLE, ServerArgs};
use super::failure::Failure;
use super::output;

#[derive(Args, Debug)]
#[command(next_help_heading = "Server")]
pub(crate) struct HubFlag {
    /// Task hub, instead of the name in the command or in the file. Without a name, DURAHUB_TASK_HUB or the connection
    /// string applies, except for delete and --recreate.
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) task_hub: Option<String>,
}

impl HubFlag {
    /// Returns the task hub that the command itself names.
    pub(crate) fn explicit(&self, argument: Option<String>) -> Result<String, Failure> {
        match (argument, self.task_hub.as_deref().map(str::trim)) {
            (Some(name), Some(other)) if name != other => Err(Failure::usage(format!(
                "the command names the task hubs {name} and {other}; remove one"
            ))),
            (Some(name), _) => Ok(name),
            (None, Some(name)) if !name.is_empty() => Ok(name.to_owned()),
            (None, _) => {
                Err(Failure::usage("the name of the task hub is missing; add --task-hub NAME"))
            }
        }
    }

    pub(crate) fn select(
        &self,
        server: &ServerArgs,
        argument: Option<String>,
    ) -> Result<String, Failure> {
        if argument.is_some() || self.task_hub.is_some() {
            return self.explicit(argument);
        }
        let name = self.explicit(variable().or_else(|| server.task_hub_of_endpoint()))?;
        durahub_base::telemetry::logs::print_error(&format!(
            "task hub: {}\n",
            output::escape_controls(&name)
        ));
        Ok(name)
    }

    /// Like the commands for instances, for a command that changes nothing.
    pub(crate) fn select_or_default(
        &self,
        server: &ServerArgs,
        argument: Option<String>,
    ) -> Result<String, Failure> {
        let is_named = argument.is_some() || self.task_hub.is_some();
        match is_named || variable().or_else(|| server.task_hub_of_endpoint()).is_some() {
            true => self.select(server, argument),
            false => Ok("default".to_owned()),
        }
    }

    /// `in_file` is the value of `task_hub`.
    pub(crate) fn for_file(
        &self,
        server: &ServerArgs,
        in_file: Option<String>,
    ) -> Result<String, Failure> {
        let (Some(name), None) = (in_file, &self.task_hub) else {
            return self.select(server, None);
        };
        // A user whose shell is set up for staging must not change production. Each new server prints TaskHub=default.
        match variable().or_else(|| server.task_hub_of_endpoint().filter(|it| it != "default")) {
            Some(other) if other != name => Err(Failure::usage(format!(
                "the file names the task hub {name}, but {HUB_VARIABLE} or the connection string names {other}; \
                 choose one with --task-hub"
            ))),
            _ => Ok(name),
        }
    }
}

fn variable() -> Option<String> {
    Some(std::env::var(HUB_VARIABLE).ok()?.trim().to_owned()).filter(|it| !it.is_empty())
}
