//! Tests of the input of a handler.

use super::*;
use crate::event::failure;
use crate::report::INPUT_BYTES;

fn activity_with(id: i32, input: &str) -> wire::OrchestratorAction {
    let task = wire::ScheduleTaskAction {
        name: "A".into(),
        input: Some(input.into()),
        ..Default::default()
    };
    action(id, Action::ScheduleTask(task))
}

/// Replicas of different versions must write the same bytes.
#[test]
fn the_input_never_changes() {
    let steps = vec![
        activity_with(1, "[1.10, 1e999]"),
        activity_with(2, "no \"JSON\""),
        activity_with(3, ""),
    ];
    let (mut partition, open) = with_steps("n", steps);
    partition.complete_activity(&open[0], "\"é\"");
    for (item, error) in [(&open[1], "Declined"), (&open[2], "DurahubTimeout")] {
        let (task, failure) = (task_id(item), Some(failure(error, "m")));
        partition.propose(Command::CompleteActivity(command::CompleteActivity {
            task,
            failure,
            ..Default::default()
        }));
    }
    partition.raise_event("o", "read");
    partition.take_turn("o", Vec::new());
    partition.propose(raise_event("o", "paid", Some("7".into())));
    partition.propose(Command::Cancel(Cancel {
        at: key("o"),
        reason: Some("42".into()),
        grace: 0,
    }));
    let expected = concat!(
        r#"{"instanceId":"o","executionId":"ID","name":"N","parentInstanceId":null,"cause":"cancelled","#,
        r#""wasRepaired":false,"isTruncated":false,"omittedSteps":0,"omittedEvents":0,"#,
        r#""reason":"42","failure":null,"tags":{},"input":null,"customStatus":null,"steps":["#,
        r#"{"number":0,"kind":"activity","name":"A","status":"completed","input":[1.10, 1e999],"result":"é"},"#,
        r#"{"number":1,"kind":"activity","name":"A","status":"failed","input":"no \"JSON\"","result":null,"#,
        r#""failure":{"errorType":"Declined","errorMessage":"m"}},"#,
        r#"{"number":2,"kind":"activity","name":"A","status":"unknown","input":null,"result":null,"#,
        r#""failure":{"errorType":"DurahubTimeout","errorMessage":"m"}}],"events":["#,
        r#"{"name":"read","instanceId":"o","wasDelivered":true,"input":null},"#,
        r#"{"name":"paid","instanceId":"o","wasDelivered":false,"input":7}]}"#,
    );
    assert_eq!(
        partition.handler_text("o"),
        expected.replace("ID", partition.settled("o").execution_id())
    );
}

#[test]
fn a_large_input_loses_its_largest_payloads_first() {
    let mut steps: Vec<_> = (0..)
        .zip([300_000, 600_000, 100])
        .map(|(id, size)| activity_with(id, &"x".repeat(size)))
        .collect();
    steps.push(action(9, complete(Failed)));
    let input = with_steps("n", steps).0.handler_input("o");
    let omitted: Value = (0..3).map(|it| input["steps"][it]["omitted"].clone()).collect();
    assert_eq!(omitted, json!([null, ["input"], null]));
    assert_eq!(json!([input["isTruncated"], input["omittedSteps"]]), json!([true, 0]));
}

#[test]
fn a_completed_child_lists_its_steps_and_starts_no_handler() {
    let (mut partition, _) = with_steps("*", vec![child(1)]);
    let charge = partition.take_turn("child", vec![schedule_activity(1)]);
    partition.complete_activity(&charge[0], "1");
    partition.take_turn("child", vec![action(2, complete(Completed))]);
    partition.cancel("o", 60);
    assert_eq!(statuses(&partition.handler_input("o")["steps"][0]), ["completed"]);
    assert_eq!(partition.settled("child").handler(), None);
}

#[test]
fn steps_that_do_not_fit_are_counted_and_own_steps_stay() {
    let (mut partition, _) = with_steps("n", vec![child(1), schedule_activity(2)]);
    partition.take_turn("child", (0..10_000).map(schedule_activity).collect());
    partition.cancel("o", 0);
    partition.wait(0);
    assert!((INPUT_BYTES - 500..=INPUT_BYTES).contains(&partition.handler_text("o").len()));
    let input = partition.handler_input("o");
    assert_eq!(input["omittedSteps"], 10_000 - statuses(&input["steps"][0]).len());
    assert_eq!(statuses(&input).len(), 2);
}

#[test]
fn a_long_chain_of_children_keeps_all_steps() {
    let (mut partition, _) = with_steps("n", vec![child(1)]);
    let mut parent = "child".to_owned();
    for depth in 0..120 {
        let next = wire::CreateSubOrchestrationAction {
            instance_id: depth.to_string(),
            name: "C".into(),
            ..Default::default()
        };
        partition.take_turn(&parent, vec![action(1, Action::CreateSubOrchestration(next))]);
        parent = depth.to_string();
    }
    partition.cancel("o", 60);
    assert_eq!(partition.handler_input("o").to_string().matches("\"kind\"").count(), 121);
}
