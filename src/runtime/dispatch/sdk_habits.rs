//! What the server knows about each SDK, because its workers and clients do not say it.
//!
//! The gRPC library sends its name in the header `user-agent`. This file is the only place that reads this text, and
//! that tells the SDKs apart.

pub(crate) use durahub_proto::peer::WorkerSdk;
use durahub_proto::wire;

/// Finds the SDK of a worker.
///
/// The user agent reliably names only the gRPC library, such as `grpc-java-netty/1.59`. The request tells the versions of an SDK
/// apart, because only newer ones state their limits.
pub(crate) fn detect(user_agent: &str, request: &wire::GetWorkItemsRequest) -> WorkerSdk {
    let states_limits = request.max_concurrent_orchestration_work_items > 0
        || request.max_concurrent_activity_work_items > 0;
    let uses = |library| user_agent.contains(library);
    let is_dotnet = is_dotnet(user_agent);
    match () {
        () if uses("grpc-java") && states_limits => WorkerSdk::JavaWithLimits,
        () if uses("grpc-java") => WorkerSdk::Java,
        () if uses("grpc-go/") && states_limits => WorkerSdk::GoWithLimits,
        () if uses("grpc-go/") => WorkerSdk::Go,
        () if uses("grpc-node") => WorkerSdk::Javascript,
        // Only the provider numbers its streams.
        () if is_dotnet && request.stream_number > 0 => WorkerSdk::Provider,
        () if is_dotnet => WorkerSdk::Dotnet,
        () if uses("grpc-python") && states_limits => WorkerSdk::Python,
        () => WorkerSdk::Other,
    }
}

/// On .NET Framework, the SDK uses the older library Grpc.Core.
fn is_dotnet(user_agent: &str) -> bool {
    user_agent.contains("grpc-dotnet") || user_agent.contains("grpc-csharp")
}

/// Says how a worker gets only the names that it knows.
pub fn filter_advice(sdk: WorkerSdk) -> &'static str {
    match sdk {
        WorkerSdk::Python => "call use_work_item_filters() on each Python worker",
        WorkerSdk::Javascript => "create each JavaScript worker with workItemFilters: \"auto\"",
        WorkerSdk::Dotnet => "call UseWorkItemFilters() on the builder of each .NET worker",
        WorkerSdk::Provider => {
            "set workItemFilteringEnabled in each Functions app, or Names for DTFx"
        }
        WorkerSdk::Java | WorkerSdk::JavaWithLimits => {
            "let each Java worker state its names in the header durahub-names, with an interceptor of its channel"
        }
        WorkerSdk::Go | WorkerSdk::GoWithLimits => {
            "let each Go worker state its names in the header durahub-names, with metadata.AppendToOutgoingContext"
        }
        WorkerSdk::Unspecified | WorkerSdk::Other => {
            "use work item filters or the header durahub-names"
        }
    }
}

/// The default is an SDK that follows the protocol, and about which nothing else is known.
#[derive(Clone, Copy, Debug, Default)]
pub struct SdkHabits {
    /// It is known to return completion tokens (R3.43).
    pub returns_tokens: bool,
    /// It returns no tokens, so the gateway hides them in other fields ([`super::hidden_tokens`]).
    pub needs_hidden_tokens: bool,
    /// Its older versions return no tokens, but the instance id of an activity can carry one.
    pub may_lack_tokens: bool,

    /// It handles one item at a time, of whatever kind (R1.43), but does not state this limit.
    pub runs_one_item: bool,
    /// It accepts far more items than it has threads.
    pub has_few_threads: bool,
    /// A run keeps its place in the worker until it ends, even if the server has given it up.
    pub enforces_capacity: bool,
    /// Its answer to a turn does not show that earlier activities have begun.
    pub starts_out_of_order: bool,
    /// It is known to answer a [probe](super::probe).
    pub answers_probes: bool,

    /// It drops entity batches, unless it states a limit for them (R3.2).
    pub drops_entities: bool,
    /// An empty list in its work item filters means all names.
    pub empty_filters_accept_all: bool,
    /// It fails an orchestration after any error in the request for its history (R3.30). So it gets each history that fits with
    /// the turn.
    pub prefers_whole_turns: bool,

    /// It cancels its running items with its stream, while its program may keep the connection for a client.
    pub cancels_items: bool,
    /// It drops the results of its running items when it connects again.
    pub drops_results: bool,
    /// It finishes its item before it connects again, and can leave the old stream open (R1.43).
    pub leaves_streams_open: bool,

    /// It stops its replay at continue-as-new. After a change of the code, it can then repeat requests of the history.
    pub stops_at_continue_as_new: bool,
    /// At continue-as-new, it sends its unread events to its own instance, and carries over only later ones (R4.58).
    pub resends_events: bool,
    /// It reports the end of its code at once, even while a step, a timer or a wait for an event is open. Retries and repairs then
    /// trust an empty answer, so set this only if `tests/tools/repairs/test_ends.py` shows it.
    pub reports_ends: bool,
    /// Its client cannot handle the response to a wait that has no state (R2.36).
    pub needs_error_for_missing_instance: bool,
}

impl SdkHabits {
    pub(crate) fn of(sdk: WorkerSdk) -> SdkHabits {
        let known = SdkHabits { returns_tokens: true, answers_probes: true, ..Default::default() };
        let dotnet = SdkHabits {
            starts_out_of_order: true,
            resends_events: true,
            needs_error_for_missing_instance: true,
            ..known
        };
        let java = SdkHabits {
            starts_out_of_order: true,
            enforces_capacity: true,
            leaves_streams_open: true,
            stops_at_continue_as_new: true,
            ..known
        };
        let go = SdkHabits {
            starts_out_of_order: true,
            empty_filters_accept_all: true,
            reports_ends: true,
            ..known
        };
        match sdk {
            WorkerSdk::Unspecified | WorkerSdk::Other => SdkHabits::default(),
            WorkerSdk::Python => SdkHabits {
                has_few_threads: true,
                enforces_capacity: true,
                reports_ends: true,
                ..known
            },
            WorkerSdk::Javascript => SdkHabits {
                drops_results: true,
                prefers_whole_turns: true,
                reports_ends: true,
                ..known
            },
            WorkerSdk::Dotnet => SdkHabits { cancels_items: true, ..dotnet },
            WorkerSdk::Provider => SdkHabits { enforces_capacity: true, ..dotnet },
            WorkerSdk::Java => SdkHabits {
                returns_tokens: false,
                may_lack_tokens: true,
                runs_one_item: true,
                drops_entities: true,
                ..java
            },
            WorkerSdk::JavaWithLimits => java,
            WorkerSdk::Go => SdkHabits {
                returns_tokens: false,
                needs_hidden_tokens: true,
                drops_entities: true,
                cancels_items: true,
                ..go
            },
            WorkerSdk::GoWithLimits => SdkHabits { enforces_capacity: true, ..go },
        }
    }

    /// Like [`SdkHabits::of`], with a habit that only the worker's gateway needs.
    pub(crate) fn of_worker(sdk: WorkerSdk, request: &wire::GetWorkItemsRequest) -> SdkHabits {
        let mut habits = SdkHabits::of(sdk);
        // One change after JavaScript 0.4.0 has added both this capability and this habit.
        habits.cancels_items |= sdk == WorkerSdk::Javascript
            && request.capabilities().any(|it| it == wire::WorkerCapability::HistoryStreaming);
        habits
    }

    /// The habits of the caller of a completion, or of a client.
    pub fn of_caller(user_agent: &str) -> SdkHabits {
        // Only a stream shows the version of an SDK, and the habits of a completion do not depend on it.
        let sdk = match detect(user_agent, &Default::default()) {
            WorkerSdk::Other if user_agent.contains("grpc-python") => WorkerSdk::Python,
            sdk => sdk,
        };
        let habits = SdkHabits::of(sdk);
        // A proxy can add the name of its own library.
        SdkHabits { reports_ends: habits.reports_ends && !is_dotnet(user_agent), ..habits }
    }

    /// Makes a leader of 0.1.3 look for repeated requests. It does not if a turn continues as new with the ids 0 to n, so
    /// this method leaves a gap before the last id. No history contains that id.
    pub fn mark_possible_repetitions(self, response: &mut wire::OrchestratorResponse) {
        use wire::orchestrator_action::OrchestratorActionType::CompleteOrchestration;
        if self.stops_at_continue_as_new
            && let Some(last) = response.actions.last_mut()
            && let Some(CompleteOrchestration(end)) = &last.orchestrator_action_type
            && end.orchestration_status() == wire::OrchestrationStatus::ContinuedAsNew
        {
            last.id = last.id.saturating_add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sdks_are_recognized_by_their_grpc_library_and_their_request() {
        let plain = wire::GetWorkItemsRequest::default();
        let newer = wire::GetWorkItemsRequest {
            max_concurrent_activity_work_items: 5,
            stream_number: 1,
            ..Default::default()
        };
        for (user_agent, sdks) in [
            ("grpc-java-netty/1.59.0", [WorkerSdk::Java, WorkerSdk::JavaWithLimits]),
            ("shop/2 grpc-go/1.60.1", [WorkerSdk::Go, WorkerSdk::GoWithLimits]),
            ("grpc-node-js/1.14.0", [WorkerSdk::Javascript; 2]),
            ("grpc-dotnet/2.67.0", [WorkerSdk::Dotnet, WorkerSdk::Provider]),
            ("grpc-csharp/2.46.6 grpc-c/24.0.0", [WorkerSdk::Dotnet, WorkerSdk::Provider]),
            ("grpc-python/1.76.0 grpc-c/51.0.0", [WorkerSdk::Other, WorkerSdk::Python]),
            ("", [WorkerSdk::Other; 2]),
        ] {
            assert_eq!([&plain, &newer].map(|it| detect(user_agent, it)), sdks, "{user_agent}");
        }
    }

    #[test]
    fn only_python_javascript_and_go_are_trusted_to_report_an_end() {
        for (user_agent, reports_ends) in [
            ("grpc-python/1.76.0 grpc-c/51.0.0", true),
            ("grpc-node-js/1.14.0", true),
            ("grpc-dotnet/2.67.0", false),
            ("grpc-dotnet/2.67.0 grpc-node-js/1.14.0", false),
            ("grpc-csharp/2.46.6 grpc-python/1.76.0", false),
            ("grpc-java-netty/1.59.0", false),
            ("grpc-go/1.60.1", true),
            ("", false),
        ] {
            assert_eq!(SdkHabits::of_caller(user_agent).reports_ends, reports_ends, "{user_agent}");
        }
    }
}
