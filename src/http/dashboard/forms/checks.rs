//! Stops a form before a slip of the hand does harm.
//!
//! For example, somebody types `1m` as the retention and presses Enter. Nothing changes yet. The form comes back, says that this
//! purges 1,650 instances, and has a button that confirms exactly this change.

use durahub_api::actions::ActionRequest;
use durahub_api::changes::{
    ChangeLimit, ChangeSchedule, ChangeSettings, InstanceAction, Operation as _, StartInstance,
};
use durahub_api::model::{
    Action, HANDLER_TAG, HubView, LimitChange, LimitTarget, ServerScheduleChange,
};
use durahub_base::input::payload;
use tonic::Status;

use super::change::Change;
use crate::dashboard::page::Page;
use crate::dashboard::parts::text::{count, instances, name};
use crate::parameters::Parameters;

/// A question that the user must answer with a click, before a change is made.
pub(super) struct Confirmation {
    /// What the change would do.
    pub(super) text: String,
    pub(super) button: String,
    /// The button sends this text. It differs after an edit of the form that changes the question.
    pub(super) subject: String,
}

impl Confirmation {
    /// Asks both questions at once, with the button of the second.
    fn and(self, second: Confirmation) -> Confirmation {
        Confirmation {
            text: format!("{} {}", self.text, second.text),
            button: second.button,
            subject: format!("{} {}", self.subject, second.subject),
        }
    }
}

/// Refuses a payload that is not JSON.
pub(super) fn check_payload(change: &Change, values: &Parameters) -> Result<(), Status> {
    let field_of = |action| match action {
        Action::Raise => Some("the data"),
        Action::Terminate => Some("the output"),
        // The text of another action is a reason.
        _ => None,
    };
    let field = match change {
        Change::Instance(it) => field_of(it.request.action()),
        Change::CreateJob(it) => field_of(it.action),
        Change::Step(it) => it.request.result.as_ref().map(|_| "the result"),
        _ => Some("the input"),
    };
    let typed = field.zip(values.optional("payload"));
    match typed.and_then(|(field, text)| payload::problem(field, text)) {
        Some(problem) => Err(Status::invalid_argument(format!(
            "{problem}; correct it, or choose to send it as raw text"
        ))),
        None => Ok(()),
    }
}

/// Whether a change can run a step again. Like a deletion, it needs a click on its button, and Enter in a field does nothing.
pub(super) fn repeats_steps(change: &Change) -> bool {
    match change {
        Change::Instance(InstanceAction { request, .. }) => {
            matches!(
                request,
                ActionRequest::Repair(_) | ActionRequest::Rewind(_) | ActionRequest::Restart(_)
            )
        }
        Change::CreateJob(job) => {
            matches!(job.action, Action::Repair | Action::Rewind | Action::Restart)
        }
        Change::ServerSchedule(ChangeSchedule { change, .. }) => {
            matches!(change, ServerScheduleChange::Backfill(_) | ServerScheduleChange::Trigger(_))
        }
        Change::Step(_) | Change::Resend(_) => true,
        _ => false,
    }
}

/// Returns the question for a form that is usually harmless, if its values make it harmful.
pub(super) async fn confirmation(
    page: &Page,
    change: &Change,
) -> Result<Option<Confirmation>, Status> {
    match change {
        // The change itself reports that it is forbidden.
        _ if !page.may(change.call().0) => Ok(None),
        Change::Start(start) => of_start(&page.hub().await?, start).await,
        Change::Instance(InstanceAction { id, request: ActionRequest::Restart(_) }) => {
            let instance = page.hub().await?.find_instance(id).await?;
            Ok(instance.and_then(|it| it.tags.get(HANDLER_TAG).map(|ended| of_handler(ended))))
        }
        Change::Settings(settings) => of_settings(&page.hub().await?, settings).await,
        Change::Limit(ChangeLimit { target, change: LimitChange::Pause | LimitChange::Set(_) }) => {
            of_new_limit(&page.hub().await?, target).await
        }
        _ => Ok(None),
    }
}

fn of_handler(ended: &str) -> Confirmation {
    Confirmation {
        text: format!(
            "This runs the handler of {} once more, and repeats its steps, such as a refund.",
            name(ended)
        ),
        button: "Start the handler again".to_owned(),
        subject: ended.to_owned(),
    }
}

async fn of_start(hub: &HubView, start: &StartInstance) -> Result<Option<Confirmation>, Status> {
    let mut questions =
        Vec::from_iter(start.request.tags.get(HANDLER_TAG).map(|it| of_handler(it)));
    if !start.id.is_empty()
        && !start.request.replace.is_empty()
        && let Some(old) = hub.find_instance(&start.id).await?
        && start.request.replace.contains(&old.status)
    {
        let steps = hub.execution(&start.id).await?.steps().len();
        questions.push(Confirmation {
            text: format!(
                "This replaces {}, which is {} and has {}. The start undoes none of them, and the new run repeats them.",
                name(&start.id),
                old.status_word(),
                count(steps, "step", "steps")
            ),
            button: "Replace the instance".to_owned(),
            subject: format!("{:?}", (&start.id, &old.execution_id)),
        });
    }
    Ok(questions.into_iter().reduce(Confirmation::and))
}

async fn of_settings(
    hub: &HubView,
    settings: &ChangeSettings,
) -> Result<Option<Confirmation>, Status> {
    let subject = format!("{:?}", settings.values);
    let fewer = hub.fewer_generations(&settings.values).await?.map(|(before, after)| Confirmation {
        text: format!(
            "At its next continue-as-new, each loop keeps {after} earlier histories instead of {before}, and deletes the others."
        ),
        button: "Keep fewer histories".to_owned(),
        subject: subject.clone(),
    });
    let expiring = hub.count_expiring(&settings.values).await?;
    let at_least = if expiring.next.is_some() { "at least " } else { "" };
    let purged = format!("{at_least}{}", instances(expiring.count));
    let shorter = (expiring.count > 0).then(|| Confirmation {
        text: format!("The shorter retention purges {purged} at once. You cannot undo this."),
        button: format!("Purge {purged}"),
        subject,
    });
    Ok(fewer.into_iter().chain(shorter).reduce(Confirmation::and))
}

/// A pause of the activity `shipment` would look like a success, although only an orchestration has this name.
async fn of_new_limit(hub: &HubView, target: &LimitTarget) -> Result<Option<Confirmation>, Status> {
    if target.name().contains('*') || hub.limit(target).await?.is_some() {
        return Ok(None);
    }
    let (kind, kinds) = (target.kind(), hub.kinds_of(target.name()).await);
    let Some(meant) = kinds.first().filter(|_| !kinds.contains(&kind)) else { return Ok(None) };
    Ok(Some(Confirmation {
        text: format!(
            "{} is an {meant}, and no recent {kind} has this name. Choose the kind {meant}.",
            name(target.name())
        ),
        button: format!("Use the {kind} anyway"),
        subject: format!("{kind} {}", target.name()),
    }))
}
