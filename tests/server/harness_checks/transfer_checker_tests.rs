//! Tests that the checker accepts correct accounts and detects each violation.

use durahub_proto::wire::EntityMetadata;

use harness::history_checker::transfer_model::{Transfer, TransferModel, compare};

/// Two accounts. The first one got a payment of 100, and 30 of it were transferred to the second one.
fn accounts(states: [&str; 2]) -> Vec<EntityMetadata> {
    let account = |(number, state): (usize, &str)| EntityMetadata {
        instance_id: format!("@account@{number:02}"),
        serialized_state: Some(state.into()),
        ..Default::default()
    };
    states.into_iter().enumerate().map(account).collect()
}

const CORRECT: [&str; 2] = ["70 p1=100 t-from=-30", "30 t-to=30"];

fn compare_accounts(accounts: &[EntityMetadata], terminated: bool) -> String {
    let transfer_model = TransferModel::default();
    transfer_model.record_payment("p1".into(), "@account@00".into(), 100);
    let (from, to) = ("@account@00".into(), "@account@01".into());
    transfer_model.record_transfer("t".into(), Transfer { from, to, amount: 30, terminated });
    compare(&transfer_model, accounts).join("\n")
}

#[test]
fn accepts_correct_accounts() {
    assert_eq!(compare_accounts(&accounts(CORRECT), false), "");
    assert_eq!(
        compare_accounts(&accounts(["100 p1=100", "0"]), true),
        "",
        "terminated before it moved any"
    );
}

#[test]
fn detects_lost_duplicate_and_partial_operations() {
    let seen = |states| compare_accounts(&accounts(states), true);
    assert!(seen(["0", "0"]).contains("payment p1"));
    assert!(seen(["200 p1=100", "0 p1=100"]).contains("p1: at"));
    assert!(seen(["70 p1=100 t-from=-30", "0"]).contains("gave None"), "half of a transfer");
    assert!(seen(["170 p1=100 p2=100 t-from=-30", "30 t-to=30"]).contains("no client sent"));
    let nothing_moved = compare_accounts(&accounts(["100 p1=100", "0"]), false);
    assert!(nothing_moved.contains("took None"), "{nothing_moved}");
}

#[test]
fn detects_an_overwritten_balance() {
    // The account stores both operations, but one of them read the balance before the other one wrote it.
    assert!(
        compare_accounts(&accounts(["100 p1=100 t-from=-30", "30 t-to=30"]), false)
            .contains("(S10)")
    );
}

#[test]
fn detects_remaining_locks_and_waiting_operations() {
    let mut locked = accounts(CORRECT);
    locked[1].locked_by = Some("t".into());
    assert!(compare_accounts(&locked, false).contains("locked by Some"));
    let mut waiting = accounts(CORRECT);
    waiting[0].backlog_queue_size = 2;
    assert!(compare_accounts(&waiting, false).contains("2 wait (S10)"));
}
