//! Turns commands into events. Each file handles one command or a few related commands.
//!
//! Each function reads the rows as they were before the command and adds its events and effects to a [`Plan`]. If it
//! rejects the command, the plan is dropped, so a rejected command changes nothing.

mod actions;
mod activity;
mod backlog;
mod call_entity;
mod cancel;
mod children;
mod continue_as_new;
mod counts;
mod deadlines;
mod delete_entity;
mod deliver;
mod descendants;
mod earlier_runs;
mod end_rules;
mod entity_batch;
mod entity_calls;
mod entity_queue;
pub(super) mod freeze;
mod generation_end;
mod handlers;
mod hubs;
mod jobs;
mod kept;
mod key_room;
mod legacy;
mod new_history;
mod outgoing;
mod permits;
mod plan;
mod purge;
mod raise_event;
mod receipts;
mod refusals;
mod repair;
mod repaired_handlers;
mod request_keys;
mod schedules;
mod send_event;
mod signal_entity;
mod sizes;
pub(super) mod start;
mod step_control;
mod suspend;
mod terminate;
mod terms;
mod timers;
mod turn;
mod unawaited;
mod undoing;
mod unread_events;

pub(super) use deliver::deliver;
pub(super) use plan::Plan;
pub(super) use request_keys::expiry_timer;
pub(super) use signal_entity::request_ids_timer;

use super::Command;
use super::reply::{CommandResult, Reply};

/// Checks a command and adds its events and effects to `plan`.
pub(super) fn decide(plan: &mut Plan<'_>, command: Command) -> CommandResult {
    match command {
        Command::Start(command) => start::start(plan, command),
        Command::CompleteTurn(command) => turn::complete_turn(plan, command),
        Command::FailTurn(command) => turn::fail_turn(plan, command),
        Command::CompleteActivity(command) => activity::complete_activity(plan, command),
        Command::RecordLostDelivery(command) => activity::record_lost_delivery(plan, command),
        Command::FireTimers(command) => timers::fire_timers(plan, command),
        Command::RaiseEvent(command) => raise_event::raise_event(plan, command),
        Command::Terminate(command) => terminate::terminate(plan, command),
        Command::Suspend(command) => suspend::suspend(plan, command),
        Command::Resume(command) => suspend::resume(plan, command),
        // This arm is never reached, because `apply` calls `deliver` for these commands.
        Command::Deliver(_) => Ok(Reply::Done),
        Command::TruncateOutbox(command) => deliver::truncate_outbox(plan, &command),
        Command::Rewind(command) => legacy::rewind(plan, command),
        Command::Restart(command) => start::restart(plan, command),
        Command::SignalEntity(command) => signal_entity::signal_entity(plan, command),
        Command::CompleteBatch(command) => entity_batch::complete_batch(plan, command),
        Command::FailBatch(command) => entity_batch::fail_batch(plan, command),
        Command::PurgeEntities(command) => purge::purge_entities(plan, command),
        Command::DeleteEntity(command) => delete_entity::delete_entity(plan, &command),
        Command::ExpireEntities(command) => purge::expire_entities(plan, command),
        Command::Purge(command) => purge::purge(plan, command),
        Command::Sweep(_) => purge::sweep(plan),
        Command::ForceTerminate(command) => terminate::force_terminate(plan, command),
        Command::CreateHub(command) => hubs::create_hub(plan, command),
        Command::DeleteHub(command) => hubs::delete_hub(plan, command),
        Command::ClearHub(command) => hubs::clear_hub(plan, command),
        Command::ForgetHub(command) => hubs::forget_hub(plan, command),
        Command::SetRetention(command) => hubs::set_settings(plan, command, Default::default()),
        Command::SetHubSettings(it) => hubs::set_settings(plan, it.retention, it.values),
        Command::SetFrozen(command) => freeze::set_frozen(plan, command),
        Command::CountInstances(_) => counts::count_instances(plan),
        Command::CreateJob(command) => jobs::create_job(plan, command),
        Command::SetJobState(command) => jobs::set_job_state(plan, command),
        Command::AdvanceJob(command) => jobs::advance_job(plan, &command),
        Command::SetLimit(command) => permits::set_limit(plan, command),
        Command::UpdatePermits(command) => permits::update_permits(plan, &command),
        Command::PutSchedule(command) => schedules::put_schedule(plan, command),
        Command::PauseSchedule(command) => schedules::pause_schedule(plan, command),
        Command::DeleteSchedule(command) => schedules::delete_schedule(plan, command),
        Command::AdvanceSchedule(command) => schedules::advance_schedule(plan, command),
        Command::ReplanSchedule(command) => schedules::replan_schedule(plan, command),
        Command::AddRuns(command) => schedules::add_runs(plan, command),
        Command::Repair(command) => repair::repair(plan, command),
        Command::ControlStep(command) => step_control::control_step(plan, command),
        Command::HoldTurn(command) => turn::hold_turn(plan, command),
        Command::IndexChildren(command) => descendants::index_children(plan, command),
        Command::IndexTerms(_) => terms::index_terms(plan),
        Command::SendEvent(command) => send_event::send_event(plan, command),
        Command::CallEntity(command) => call_entity::call_entity(plan, command),
        Command::MarkDelivered(command) => key_room::mark_delivered(plan, command),
        Command::ExpireRuns(command) => earlier_runs::expire_runs(plan, &command),
        Command::Cancel(command) => cancel::cancel(plan, command),
        Command::WithdrawActivities(command) => cancel::withdraw_activities(plan, command),
        Command::CopyEndRules(command) => end_rules::copy_end_rules(plan, command),
        Command::Keyed(command) => request_keys::apply_once(plan, *command),
    }
}
