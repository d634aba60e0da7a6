//! Tests that texts, versions, tags, trace contexts and failures pass through the engine unchanged (contract sections 6
//! and 7).

use super::*;

/// Texts that a faulty server could confuse with each other or with an unset text (R2.7, R3.59, R7.11, R7.12).
const TEXTS: [Option<&str>; 9] = [
    None,
    Some(""),
    Some("null"),
    Some("0"),
    Some("false"),
    Some("\"\""),
    Some(" { \"a\" : 1 } \r\n"),
    Some("blob:v1:container:blob"),
    Some("\u{0}\u{1F980}not json"),
];

fn trace(parent: &str) -> wire::TraceContext {
    wire::TraceContext {
        trace_parent: parent.into(),
        trace_state: Some("a=b".into()),
        ..Default::default()
    }
}

fn span(id: &str) -> wire::OrchestrationTraceContext {
    wire::OrchestrationTraceContext {
        span_id: Some(id.into()),
        span_start_time: Some(prost_types::Timestamp { seconds: 7, nanos: 8 }),
    }
}

/// Returns the next turn of instance `a`.
fn turn(partition: &TestPartition) -> read::Turn {
    partition.next_turn("a").expect("the instance has a turn")
}

fn started_event(events: &[Bytes]) -> wire::ExecutionStartedEvent {
    let mut found = events.iter().filter_map(|event| match event_type(event) {
        EventType::ExecutionStarted(started) => Some(started),
        _ => None,
    });
    let started = found.next().expect("an executionStarted event");
    assert!(found.next().is_none(), "R3.25: exactly one");
    started
}

fn schedule(id: i32, activity: wire::ScheduleTaskAction) -> wire::OrchestratorAction {
    action(id, Action::ScheduleTask(wire::ScheduleTaskAction { name: "A".into(), ..activity }))
}

#[test]
fn texts_pass_unchanged_everywhere() {
    for text in TEXTS {
        let text = text.map(durahub_proto::Text::from);
        let mut partition = TestPartition::default();
        let input = text.clone();
        let request = wire::CreateInstanceRequest { input, ..start_request("a") };
        assert!(partition.start(request).is_ok());
        partition.propose(raise_event("a", "MyEvent", text.clone()));
        let first = turn(&partition);
        assert_eq!(started_event(&first.new_events).input, text, "R2.7");
        let raised = wire::EventRaisedEvent { name: "MyEvent".into(), input: text.clone() };
        let found = event_type(&first.new_events[2]);
        assert_eq!(found, EventType::EventRaised(raised), "R2.42: the name as sent");
        let activity = wire::ScheduleTaskAction { input: text.clone(), ..Default::default() };
        let outcome = partition.complete_turn(&first.id, vec![schedule(1, activity)]);
        let item = outcome.ready_activities().remove(0);
        let task = read::task(&partition.rows, &item).expect("the activity is open");
        assert_eq!(task.input, text, "R3.35");

        let result = command::CompleteActivity {
            task: task_id(&item),
            result: text.clone(),
            failure: None,
            run_micros: None,
            time: None,
            retry_for: None,
            task_id: None,
        };
        partition.propose(Command::CompleteActivity(result));
        partition.propose(suspend("a", text.clone()));
        partition.propose(resume("a", text.clone()));
        partition.propose(terminate("a", text.clone(), true));
        let second = turn(&partition);
        let new: Vec<EventType> = second.new_events[1..].iter().map(event_type).collect();
        let EventType::TaskCompleted(completed) = &new[0] else { panic!("{new:?}") };
        assert_eq!((completed.task_scheduled_id, &completed.result), (1, &text), "R3.59");
        let EventType::ExecutionSuspended(suspended) = &new[1] else { panic!("{new:?}") };
        let EventType::ExecutionResumed(resumed) = &new[2] else { panic!("{new:?}") };
        assert_eq!((&suspended.input, &resumed.input), (&text, &text), "R2.55");
        let EventType::ExecutionTerminated(terminated) = &new[3] else { panic!("{new:?}") };
        assert_eq!((&terminated.input, terminated.recurse), (&text, true), "R2.47");

        let end = wire::CompleteOrchestrationAction {
            result: text.clone(),
            ..completion(OrchestrationStatus::Completed, None)
        };
        partition.propose(Command::CompleteTurn(command::CompleteTurn {
            turn: second.id,
            actions: vec![action(2, Action::CompleteOrchestration(end))],
            custom_status: text.clone(),
            ..Default::default()
        }));
        let state = partition.state("a");
        assert_eq!((&state.input, &state.output), (&text, &text), "R7.11");
        let status = text.filter(|text| !text.is_empty());
        assert_eq!(state.custom_status, status, "R4.86: an empty status is none, \"\" is a text");
        assert_eq!(state.failure_details, None, "R2.27");
        partition.check_replay();
    }
}

#[test]
fn versions_and_tags_pass_unchanged_and_unset_differs_from_empty() {
    for version in [None, Some(""), Some("1.2")] {
        let version = version.map(durahub_proto::Text::from);
        let tags: BTreeMap<String, String> = [("k".to_owned(), "v".to_owned())].into();
        let mut partition = TestPartition::default();
        partition.start(wire::CreateInstanceRequest {
            version: version.clone(),
            tags: tags.clone(),
            ..start_request("a")
        });
        let first = turn(&partition);
        let started = started_event(&first.new_events);
        assert_eq!((&started.version, &started.tags), (&version, &tags), "R2.8, R2.9, R4.7");
        let state = partition.state("a");
        assert_eq!((&state.version, &state.tags), (&version, &tags), "R2.8, R2.9");

        // Continue-as-new keeps the version and tags of the orchestration, unless the action contains a new version
        // (R4.55).
        let mut next = completion(OrchestrationStatus::ContinuedAsNew, Some("i2"));
        let actions = vec![action(1, Action::CompleteOrchestration(next.clone()))];
        partition.complete_turn(&first.id, actions);
        let second = turn(&partition);
        let continued = started_event(&second.new_events);
        assert_eq!((&continued.version, &continued.tags), (&version, &tags));
        assert_eq!(continued.input, Some("i2".into()));
        let execution_id = |started: &wire::ExecutionStartedEvent| {
            started.orchestration_instance.clone().and_then(|it| it.execution_id).expect("an id")
        };
        let id = execution_id(&continued);
        assert_ne!(id, execution_id(&started), "R2.12: each generation has its own id");
        assert_eq!(id.as_str(), second.execution_id, "R2.12: the same id in both places");
        assert!(id.as_str().chars().all(|c| c.is_ascii_hexdigit()));
        assert_eq!(id.len(), 32);
        next.new_version = Some("2".into());
        let actions = vec![action(1, Action::CompleteOrchestration(next))];
        partition.complete_turn(&second.id, actions);
        assert_eq!(started_event(&turn(&partition).new_events).version, Some("2".into()));
        assert_eq!(partition.state("a").version, Some("2".into()), "R7.15");
    }
}

/// R3.13: Workers filter by the version of the activity, even if this version is empty. If it is unset, they filter by
/// the version of the orchestration.
#[test]
fn an_activity_is_filtered_by_its_own_version_or_that_of_its_orchestration() {
    let mut partition = TestPartition::default();
    let version = Some("7".into());
    partition.start(wire::CreateInstanceRequest { version, ..start_request("a") });
    let versions = [None, Some(""), Some("8")].map(|it| it.map(durahub_proto::Text::from));
    let activity = |(id, version): (i32, &Option<durahub_proto::Text>)| {
        schedule(id, wire::ScheduleTaskAction { version: version.clone(), ..Default::default() })
    };
    let actions = (1..).zip(&versions).map(activity).collect();
    let outcome = partition.complete_turn(&turn(&partition).id, actions);
    let filters = outcome.effects.iter().filter_map(|effect| match effect {
        Effect::ActivityReady { class, .. } => Some(class.version.as_str()),
        _ => None,
    });
    assert_eq!(filters.collect::<Vec<_>>(), ["7", "", "8"]);
    let items = outcome.ready_activities();
    let sent = items.iter().map(|item| read::task(&partition.rows, item).expect("open").version);
    assert_eq!(sent.collect::<Vec<_>>(), versions, "R3.33: as in the action");
}

#[test]
fn trace_contexts_pass_unchanged_and_the_span_of_an_orchestration_is_kept() {
    let mut partition = TestPartition::default();
    let of_client = trace("not a W3C text");
    partition.start(wire::CreateInstanceRequest {
        parent_trace_context: Some(of_client.clone()),
        ..start_request("a")
    });
    let first = turn(&partition);
    // R6.1: The server never creates a trace context.
    assert_eq!(first.span, None, "R6.5: the first turn has no span");
    let started = started_event(&first.new_events);
    assert_eq!(started.parent_trace_context, Some(of_client.clone()), "R2.10, R6.2, R6.11");

    let scheduled = |id, parent_trace_context: Option<wire::TraceContext>| {
        schedule(id, wire::ScheduleTaskAction { parent_trace_context, ..Default::default() })
    };
    let of_activity = trace("00-own");
    let outcome = partition.propose(Command::CompleteTurn(command::CompleteTurn {
        turn: first.id,
        actions: vec![scheduled(1, Some(of_activity.clone())), scheduled(2, None)],
        span: Some(span("s1")),
        ..Default::default()
    }));
    let expected = [Some(of_activity), Some(of_client.clone())];
    let items = outcome.ready_activities();
    let sent = items.iter().map(|item| read::task(&partition.rows, item).expect("open").trace);
    assert_eq!(sent.collect::<Vec<_>>(), expected, "R6.3, R6.15");
    let history = partition.history("a");
    let recorded = history.iter().filter_map(|event| match &event.event_type {
        Some(EventType::TaskScheduled(it)) => Some(it.parent_trace_context.clone()),
        _ => None,
    });
    assert_eq!(recorded.collect::<Vec<_>>(), expected, "R6.3");

    // R6.5, R6.6: If a worker returns no span or an empty span id, the orchestration keeps its span.
    for kept in [None, Some(wire::OrchestrationTraceContext::default()), Some(span(""))] {
        partition.raise_event("a", "E");
        let next = turn(&partition);
        assert_eq!(next.span, Some(span("s1")));
        let started = started_event(&next.history);
        assert_eq!(started.parent_trace_context, Some(of_client.clone()), "R6.2");
        let complete = command::CompleteTurn { turn: next.id, span: kept, ..Default::default() };
        assert!(partition.propose(Command::CompleteTurn(complete)).is_ok());
    }
    partition.raise_event("a", "E");
    let actions = vec![action(3, complete(OrchestrationStatus::ContinuedAsNew))];
    partition.complete_turn(&turn(&partition).id, actions);
    let next = turn(&partition);
    assert_eq!(next.span, Some(span("s1")), "R6.7");
    assert_eq!(started_event(&next.new_events).parent_trace_context, Some(of_client), "R6.7");
}

#[test]
fn failure_details_pass_unchanged() {
    let properties = [("p".to_owned(), prost_types::Value::default())].into();
    let inner = wire::TaskFailureDetails {
        error_type: "Inner".into(),
        stack_trace: Some("".into()),
        properties,
        ..Default::default()
    };
    let failure = wire::TaskFailureDetails {
        error_type: "Outer".into(),
        // The test uses an empty error message, because one reference server treats a failure without a message as a
        // success (R3.59).
        error_message: String::new(),
        inner_failure: Some(Box::new(inner)),
        is_non_retriable: true,
        ..Default::default()
    };
    let mut partition = TestPartition::default();
    partition.start(start_request("a"));
    let outcome = partition.complete_turn(&turn(&partition).id, vec![schedule_activity(1)]);
    let task = task_id(&outcome.ready_activities()[0]);
    let failed = command::CompleteActivity {
        task,
        result: None,
        failure: Some(failure.clone()),
        run_micros: None,
        time: None,
        retry_for: None,
        task_id: None,
    };
    partition.propose(Command::CompleteActivity(failed));
    let second = turn(&partition);
    let failure_details = Some(failure.clone());
    let expected = wire::TaskFailedEvent { task_scheduled_id: 1, failure_details };
    assert_eq!(event_type(&second.new_events[1]), EventType::TaskFailed(expected), "R4.30");
    // R4.27: If an orchestrator is not deterministic, the worker reports this like any other failure.
    let mut failed = completion(OrchestrationStatus::Failed, None);
    failed.failure_details = Some(failure.clone());
    partition.complete_turn(&second.id, vec![action(2, Action::CompleteOrchestration(failed))]);
    let state = partition.state("a");
    assert_eq!((state.output, state.failure_details), (None, Some(failure)), "R4.51");
}

/// R2.9, R5.24: an orchestration that an entity starts has the tags of the action.
#[test]
fn an_entity_passes_tags_to_the_orchestration_that_it_starts() {
    let mut partition = TestPartition::default();
    let signal = wire::SignalEntityRequest {
        instance_id: "@e@1".into(),
        name: "go".into(),
        ..Default::default()
    };
    partition.propose(Command::SignalEntity(command::SignalEntity { hub: HUB, request: signal }));
    let budget = read::BatchBudget { operations: 9, operation_bytes: 1 << 20, bytes: 1 << 20 };
    let batch = read::batch(&partition.rows, &key("@e@1"), budget).expect("an operation waits");
    let tags: BTreeMap<String, String> = [("k".to_owned(), "v".to_owned())].into();
    let start = wire::StartNewOrchestrationAction {
        instance_id: "a".into(),
        name: "N".into(),
        tags: tags.clone(),
        ..Default::default()
    };
    let start = wire::operation_action::OperationActionType::StartNewOrchestration(start);
    partition.propose(Command::CompleteBatch(command::CompleteBatch {
        batch: batch.expect("the batch fits").id,
        results: vec![wire::OperationResult::default()],
        actions: vec![wire::OperationAction { id: 0, operation_action_type: Some(start) }],
        ..Default::default()
    }));
    let messages = super::partition::outbox(&partition.rows, |_, _| true).collect();
    partition.propose(Command::Deliver(command::Deliver { from: 1, messages }));
    assert_eq!(partition.state("a").tags, tags);
    assert_eq!(started_event(&turn(&partition).new_events).tags, tags);
}
