//! The operations that a form can describe.

use durahub_api::Call;
use durahub_api::changes::{
    Actor, CallEntity, ChangeJob, ChangeLimit, ChangeSchedule, ChangeSdkSchedule, ChangeSettings,
    ControlStep, CreateHub, DeleteEntity, DeleteHub, Done, InstanceAction, Operation,
    ResendActivities, SignalEntity, StartInstance, WaiveHandler,
};
use durahub_api::handlers::HandlerChange;
use durahub_api::model::{ClusterChange, JobRequest};
use futures::FutureExt as _;
use tonic::Status;

/// Declares the enum `Change`, and lets it pass each call on to its operation.
macro_rules! changes {
    ($($variant:ident($operation:ty),)+) => {
        #[derive(Clone, Debug)]
        pub(super) enum Change {
            $($variant($operation),)+
        }

        impl Operation for Change {
            type Output = ();

            fn call(&self) -> (Call, String) {
                match self {
                    $(Change::$variant(it) => it.call(),)+
                }
            }

            fn warnings(&self) -> Vec<String> {
                match self {
                    $(Change::$variant(it) => it.warnings(),)+
                }
            }

            async fn execute(self, actor: Actor<'_>) -> Result<Done<()>, Status> {
                match self {
                    $(Change::$variant(it) => without_output(it, actor).await,)+
                }
            }
        }
    };
}

changes! {
    Start(StartInstance),
    Instance(InstanceAction),
    Step(ControlStep),
    Resend(ResendActivities),
    Waive(WaiveHandler),
    Call(CallEntity),
    Signal(SignalEntity),
    DeleteEntity(DeleteEntity),
    Schedule(ChangeSdkSchedule),
    ServerSchedule(ChangeSchedule),
    CreateJob(JobRequest),
    JobState(ChangeJob),
    Limit(ChangeLimit),
    Handlers(HandlerChange),
    Settings(ChangeSettings),
    CreateHub(CreateHub),
    DeleteHub(DeleteHub),
    Cluster(ClusterChange),
}

async fn without_output(operation: impl Operation, actor: Actor<'_>) -> Result<Done<()>, Status> {
    let Done { no_effect, warnings, .. } = operation.execute(actor).boxed().await?;
    Ok(Done { output: (), no_effect, warnings })
}
