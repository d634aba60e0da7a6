//! Turns commands into events.
//!
//! A client suspends `order-7`. [`decide`] passes the command to `instances/suspend.rs`, which reads the record, and adds the
//! changed record to a [`Plan`]. Each function reads the rows as they were before the command. If it rejects the command, the
//! plan is dropped, so a rejected command changes nothing.
//!
//! Each feature has a directory, and `src/api` of the server has the same ones: [`instances`], [`endings`], [`repairs`],
//! [`entities`], [`schedules`], [`hubs`] and [`jobs`]. They share [`plan`] and [`refusals`]. [`deliver`](mod@deliver) applies the
//! messages between instances, and [`legacy`] has what only old logs need.

mod deliver;
mod endings;
mod entities;
pub(super) mod hubs;
pub(super) mod instances;
mod jobs;
pub(super) mod legacy;
mod plan;
mod refusals;
mod repairs;
mod schedules;

pub(super) use self::deliver::deliver;
pub(super) use self::entities::signal_entity::request_ids_timer;
pub(super) use self::instances::request_keys::expiry_timer;
pub(super) use self::plan::Plan;

use self::endings::{cancel, descendants, end_rules, purge, terminate, waivers};
use self::entities::{call_entity, delete_entity, entity_batch, signal_entity};
use self::hubs::{counts, freeze, permits, records, terms};
use self::instances::{
    activity, earlier_runs, holds, key_room, raise_event, request_keys, retries, send_event, start,
    suspend, timers, turn,
};
use self::repairs::{family, repair, step_control};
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
        Command::EndBackoffs(command) => retries::end_backoffs(plan, &command),
        Command::WithdrawAttempt(command) => retries::withdraw_attempt(plan, &command),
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
        Command::CreateHub(command) => records::create_hub(plan, command),
        Command::DeleteHub(command) => records::delete_hub(plan, command),
        Command::ClearHub(command) => records::clear_hub(plan, command),
        Command::ForgetHub(command) => records::forget_hub(plan, command),
        Command::SetRetention(command) => records::set_settings(plan, command, Default::default()),
        Command::SetHubSettings(it) => records::set_settings(plan, it.retention, it.values),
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
        Command::RepairFamily(command) => family::repair_family(plan, command),
        Command::ControlStep(command) => step_control::control_step(plan, command),
        Command::HoldTurn(command) => holds::hold_turn(plan, command),
        Command::IndexChildren(command) => descendants::index_children(plan, command),
        Command::IndexTerms(_) => terms::index_terms(plan),
        Command::ReadTime(_) => Ok(Reply::Time { now: plan.stamp.now }),
        Command::SendEvent(command) => send_event::send_event(plan, command),
        Command::CallEntity(command) => call_entity::call_entity(plan, command),
        Command::MarkDelivered(command) => key_room::mark_delivered(plan, command),
        Command::ExpireRuns(command) => earlier_runs::expire_runs(plan, &command),
        Command::Cancel(command) => cancel::cancel(plan, command),
        Command::WithdrawActivities(command) => cancel::withdraw_activities(plan, command),
        Command::Waive(command) => waivers::waive(plan, &command),
        Command::CopyEndRules(command) => end_rules::copy_end_rules(plan, command),
        Command::Keyed(command) => request_keys::apply_once(plan, *command),
    }
}
