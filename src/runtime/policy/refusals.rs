//! The errors with which the SDKs say that a worker does not know a name.
//!
//! No code of the user has run then, so another worker can take the item. An application's own `CustomerNotRegistered` may follow a
//! payment, so only the exact errors of the SDKs count.

use durahub_engine::state::type_name;
use durahub_proto::own::WorkKind::{self, Activity, Entity, Orchestrator};

const TYPES: [(WorkKind, &str); 7] = [
    // Python and JavaScript
    (Orchestrator, "OrchestratorNotRegisteredError"),
    (Activity, "ActivityNotRegisteredError"),
    (Entity, "EntityNotRegisteredError"),
    // .NET, and the entities of JavaScript
    (Orchestrator, "OrchestratorTaskNotFound"),
    (Activity, "ActivityTaskNotFound"),
    (Entity, "EntityTaskNotFound"),
    // Go
    (Activity, "TaskActivityNotRegistered"),
];

/// Beginnings of the messages that have no error type of their own.
const MESSAGES: [(WorkKind, &str); 5] = [
    // Go
    (Orchestrator, "orchestrator named '"),
    // Java
    (Activity, "No activity task named '"),
    (Entity, "No entity named '"),
    (Orchestrator, "No orchestration factory registered"),
    // Java 1.5 throws a NullPointerException.
    (Orchestrator, "Cannot invoke \"com.microsoft.durabletask.TaskOrchestrationFactory.create()\""),
];

/// If an SDK reports an unknown name with this error, returns the kind of that name.
pub fn refused_kind(error_type: &str, message: &str) -> Option<WorkKind> {
    let by_type = TYPES.iter().find(|(_, name)| *name == type_name(error_type));
    let by_message = || MESSAGES.iter().find(|(_, start)| message.starts_with(start));
    by_type.or_else(by_message).map(|(kind, _)| *kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_of_the_application_is_no_refusal() {
        let of_python = "durabletask.worker.ActivityNotRegisteredError";
        assert_eq!(refused_kind(of_python, ""), Some(Activity));
        for own in ["CustomerNotRegistered", "shop.TaskNotFound", "MyActivityTaskNotFound"] {
            assert_eq!(refused_kind(own, "the customer is not registered"), None, "{own}");
        }
    }
}
