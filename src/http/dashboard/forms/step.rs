//! The form that changes one step.

use durahub_api::model::{
    Execution, HubView, InstanceStatus, RepairPreview, Step, StepAction, StepKind, StepRequest,
    StepState,
};
use maud::html;
use tonic::Status;

use super::fields::{choice, json, optional};
use super::{Form, preview, refusal};
use crate::dashboard::page::Page;
use crate::dashboard::parts::text::name;
use crate::dashboard::parts::warnings;
use crate::parameters::Parameters;

pub(super) async fn form(
    page: &Page,
    hub: &HubView,
    id: &str,
    number: usize,
    values: &mut Parameters,
) -> Result<Form, Status> {
    let run = hub.execution(id).await?;
    if let Some(event) = run.steps().get(number).filter(|it| it.kind == StepKind::EventReceived) {
        return drop_form(hub, &run, event).await;
    }
    let next_attempt = hub.next_attempts(&run).await?.remove(&number);
    let can_change = |step: &&Step| step.state == StepState::Open || next_attempt.is_some();
    let missing = || Status::not_found(format!("the instance has no open step {number}"));
    let step = run.steps().get(number).filter(can_change).ok_or_else(missing)?;
    let is_timer = step.kind == StepKind::Timer;
    if is_timer {
        values.set("do", StepAction::Fire.name());
    }
    let has_failed = run.status == InstanceStatus::Failed && !step.is_unawaited;
    let mut preview = RepairPreview::default();
    if has_failed {
        values.set("do", StepAction::Complete.name());
        let request = StepRequest::of(StepAction::Complete);
        preview = Box::pin(hub.preview_step(id, &number.to_string(), &request)).await?;
    }
    let actions = [
        (
            StepAction::Resend.name(),
            "Send it again now. It may run twice, and only the new result counts",
        ),
        (StepAction::Complete.name(), "Complete it with the result below"),
        (StepAction::Fail.name(), "Fail it with the error below"),
    ];
    let retry = [("allow", "Its retry policy applies"), ("never", "Do not retry it")];
    let body = html! {
        input type="hidden" name="execution" value=(run.execution_id);
        @if is_timer {
            p { "The timer fires now instead of at its due time." }
            input type="hidden" name="do" value=(StepAction::Fire.name());
        } @else if preview.refusal.is_some() {
            (refusal::show(page, id, &preview))
        } @else if has_failed {
            (preview::repeats(&preview))
            p { "Rewinds the instance. This step gets the result below, and other failed and unfinished steps run again." }
            (preview::effects(page, &preview))
            input type="hidden" name="do" value=(StepAction::Complete.name());
            (json(values, "Result"))
        } @else {
            @if let Some(timer) = next_attempt.flatten() {
                p { "The action applies to the next attempt. To begin that attempt now, fire its timer, which is step " (timer) "." }
            } @else {
                p { "A worker that is executing the activity is not stopped." }
            }
            (choice(values, "do", "Action", &actions[usize::from(next_attempt.is_some())..]))
            (json(values, "Result"))
            (optional(values, "error", "Error message", "an operator has failed this activity"))
            (choice(values, "retry", "After the failure", &retry))
        }
    };
    let verb = if is_timer { "Fire" } else { "Change" };
    let title = format!("{verb} {}, step {number} of {}", name(&step.name), name(id));
    let submit = preview.refusal.is_none().then(|| verb.to_owned());
    Ok(Form { title, body, submit, is_destructive: false })
}

async fn drop_form(hub: &HubView, run: &Execution, event: &Step) -> Result<Form, Status> {
    let (id, request) = (run.instance_id(), StepRequest::of(StepAction::Drop));
    let preview = Box::pin(hub.preview_step(id, &event.number.to_string(), &request)).await?;
    let body = html! {
        input type="hidden" name="execution" value=(run.execution_id);
        input type="hidden" name="revision" value=(preview.revision);
        input type="hidden" name="do" value=(StepAction::Drop.name());
        p { "The orchestrator does not get this event. A held instance tries its turn again at once." }
        (warnings(&preview.warnings))
    };
    let title = format!("Drop {}, step {} of {}", name(&event.name), event.number, name(id));
    Ok(Form { title, body, submit: Some("Drop".to_owned()), is_destructive: true })
}
