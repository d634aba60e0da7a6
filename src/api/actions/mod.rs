//! The actions on an orchestration, for the command line, REST, gRPC, jobs and the dashboard.
//!
//! [`ACTIONS`] names and describes them, [`options`] has their options, and [`execute`] applies one to an instance. A new option
//! needs its field in the protocol, in [`options`], in [`JobRequest`](super::model::JobRequest), and in the dashboard's form.

mod arguments;
mod effect;
mod execute;
mod options;

use clap::Args as _;
use serde::Serialize;
use utoipa::ToSchema;

pub use self::arguments::{Argument, arguments_of};
pub(crate) use self::effect::SUSPENSION_NOTE;
pub use self::effect::{LATE_STOP_NOTE, NoEffect, no_effect, no_effect_with};
pub use self::execute::InstanceAction;
pub use self::options::*;

use super::model::InstanceStatus;
use crate::Call;
use durahub_base::input::choice::deserialize_by_name;
use durahub_engine::state::JobAction;

/// Something that a user can do with an orchestration.
#[derive(Clone, Debug, Default, Serialize, ToSchema, Copy, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    Raise,
    #[default]
    Suspend,
    Resume,
    Terminate,
    Rewind,
    Restart,
    Purge,
    Reset,
    Cancel,
    Repair,
}

deserialize_by_name!(Action);

pub struct ActionInfo {
    /// The name of its command, of its job and of its form.
    name: &'static str,
    /// Decides its role, and names its audit line.
    pub call: Call,
    /// The method of its REST route, and the segment after the id of the instance.
    pub route: (&'static str, Option<&'static str>),
    pub in_job: JobAction,
    /// Adds its options to a command.
    add_options: fn(clap::Command) -> clap::Command,
    pub label: &'static str,
    /// `{}` stands for the targets, such as "31 instances", and `{step}` for the step of a reset.
    effect: &'static str,
    /// Empty if the page of the instance shows the result by itself.
    pub confirmation: &'static str,
    /// Whether it destroys data or work.
    pub is_destructive: bool,
}

/// In the order of the variants of [`Action`].
const ACTIONS: [ActionInfo; 10] = [
    ActionInfo {
        name: "raise",
        call: Call::RaiseEvent,
        route: ("POST", Some("events")),
        in_job: JobAction::RaiseEvent,
        add_options: RaiseOptions::augment_args,
        label: "Raise event",
        effect: "Sends one external event to {}.",
        confirmation: "The event was raised.",
        is_destructive: false,
    },
    ActionInfo {
        name: "suspend",
        call: Call::SuspendInstance,
        route: ("POST", Some("suspend")),
        in_job: JobAction::Suspend,
        add_options: SuspendOptions::augment_args,
        label: "Suspend",
        effect: "Suspends {}. Running activities finish, the server's retries go on, and their results wait.",
        confirmation: "",
        is_destructive: false,
    },
    ActionInfo {
        name: "resume",
        call: Call::ResumeInstance,
        route: ("POST", Some("resume")),
        in_job: JobAction::Resume,
        add_options: ResumeOptions::augment_args,
        label: "Resume",
        effect: "Resumes {}.",
        confirmation: "",
        is_destructive: false,
    },
    ActionInfo {
        name: "terminate",
        call: Call::TerminateInstance,
        route: ("POST", Some("terminate")),
        in_job: JobAction::Terminate,
        add_options: TerminateOptions::augment_args,
        label: "Terminate",
        effect: "Terminates {}. Running activities are not cancelled. No except, catch or finally block runs its \
                 steps, so only a handler can undo the work.",
        confirmation: "The termination was requested.",
        is_destructive: true,
    },
    ActionInfo {
        name: "rewind",
        call: Call::RewindInstance,
        route: ("POST", Some("rewind")),
        in_job: JobAction::Rewind,
        add_options: RewindOptions::augment_args,
        label: "Rewind",
        effect: "Rewinds {}. Failed and unfinished steps run again.",
        confirmation: "The instance was rewound.",
        is_destructive: false,
    },
    ActionInfo {
        name: "restart",
        call: Call::RestartInstance,
        route: ("POST", Some("restart")),
        in_job: JobAction::Restart,
        add_options: RestartOptions::augment_args,
        label: "Restart",
        effect: "Restarts {} with the same input. All steps run again.",
        confirmation: "The instance was restarted.",
        is_destructive: false,
    },
    ActionInfo {
        name: "purge",
        call: Call::PurgeInstances,
        route: ("DELETE", None),
        in_job: JobAction::Purge,
        add_options: PurgeOptions::augment_args,
        label: "Purge",
        effect: "Deletes {} with all history. You cannot undo this.",
        confirmation: "The instance was purged.",
        is_destructive: true,
    },
    ActionInfo {
        name: "reset",
        call: Call::ResetInstance,
        route: ("POST", Some("reset")),
        in_job: JobAction::Reset,
        add_options: ResetOptions::augment_args,
        label: "Reset",
        effect: "Continues {} from just before {step}. The old history stays readable.",
        confirmation: "The instance was reset.",
        is_destructive: true,
    },
    ActionInfo {
        name: "cancel",
        call: Call::CancelInstance,
        route: ("POST", Some("cancel")),
        in_job: JobAction::Cancel,
        add_options: CancelOptions::augment_args,
        label: "Cancel",
        effect: "Cancels {} with all descendants. No further step starts. After the running steps, a handler can \
                 undo the work.",
        confirmation: "The cancellation was requested.",
        is_destructive: true,
    },
    ActionInfo {
        name: "repair",
        call: Call::RepairInstance,
        route: ("POST", Some("repair")),
        in_job: JobAction::Repair,
        add_options: FamilyOptions::augment_args,
        label: "Repair",
        effect: "Does the next safe thing for {}. Completed children stay untouched.",
        confirmation: "The repair has done all that it safely can.",
        is_destructive: false,
    },
];

impl Action {
    /// In the order in which users see them.
    pub const ALL: [Self; 10] = [
        Self::Raise,
        Self::Suspend,
        Self::Resume,
        Self::Cancel,
        Self::Terminate,
        Self::Repair,
        Self::Rewind,
        Self::Reset,
        Self::Restart,
        Self::Purge,
    ];

    pub fn info(self) -> &'static ActionInfo {
        &ACTIONS[self as usize]
    }

    pub fn name(self) -> &'static str {
        self.info().name
    }

    pub fn named(name: &str) -> Option<Action> {
        Action::ALL.into_iter().find(|action| action.name() == name)
    }

    /// States what the action does to `targets`.
    pub fn effect(self, targets: &str) -> String {
        self.effect_at(targets, "the step")
    }

    /// Like [`Action::effect`], and names the step of a reset.
    pub fn effect_at(self, targets: &str, step: &str) -> String {
        let parts = self.info().effect.split("{step}").map(|part| part.replace("{}", targets));
        Vec::from_iter(parts).join(step)
    }

    /// Whether the action changes an orchestration with this status.
    pub fn applies_to(self, status: InstanceStatus) -> bool {
        self.info().in_job.applies_to(status.wire())
    }

    /// Whether the action has an option with this name on the command line, such as `no-handler`.
    pub fn has_option(self, name: &str) -> bool {
        let command = (self.info().add_options)(clap::Command::default());
        command.get_arguments().any(|option| option.get_long() == Some(name))
    }
}
