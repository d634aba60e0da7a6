//! The calls that the dashboard and the REST API make in the name of a user.
//!
//! For example, the button "Terminate" stands for the gRPC call `TerminateInstance`. So it needs the same role, and writes the
//! same audit line. `auth/calls.rs` has the rule of each call.

macro_rules! calls {
    ($($(#[$text:meta])* $name:ident,)*) => {
        /// A call, by the name in its audit line. That is the name of its gRPC method, if it has one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(clippy::enum_variant_names, reason = "the protocol has chosen the name `CallEntity`")]
        pub enum Call { $($(#[$text])* $name,)* }

        impl Call {
            pub const ALL: &[Call] = &[$(Call::$name),*];

            pub fn name(self) -> &'static str {
                match self { $(Call::$name => stringify!($name),)* }
            }
        }
    };
}

calls! {
    AdvanceTime,
    ApplyFile,
    BackfillSchedule,
    CallEntity,
    CancelInstance,
    ChangeJob,
    ChangeRule,
    ControlStep,
    CreateJob,
    CreateTaskHub,
    DeleteEntity,
    DeleteSchedule,
    DeleteTaskHub,
    Drain,
    /// Any read of payloads.
    GetInstance,
    PauseSchedule,
    PurgeInstances,
    PutSchedule,
    RaiseEvent,
    RepairInstance,
    ResendActivities,
    ResetInstance,
    RestartInstance,
    ResumeInstance,
    ResumeSchedule,
    RewindInstance,
    SendEvent,
    SetLimit,
    SetRetention,
    SetSettings,
    SignalEntity,
    StartInstance,
    /// A read of the state of the cluster.
    Status,
    SuspendInstance,
    TerminateInstance,
    TransferLeader,
    TriggerSchedule,
    /// Any read that returns no payloads to a viewer.
    ViewTaskHub,
    WaiveHandler,
}
