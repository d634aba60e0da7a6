//! The orchestrators and activities of the shop. The activities only take time, and nothing leaves the process.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use durahub_base::clock;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::{Text, wire};
use serde_json::{Value, json};

use super::context::{self, Context, Outcome, value_of};
use crate::commands::bench::worker::{ActivityResult, Names, Program};

/// The file of `durahub hub init`, with shorter times and the rules of the shop.
pub(super) const HUB_FILE: &str = r#"
hold_on = ["bugs"]
keep_generations = 3

[retention]
completed = "1h"
failed = "2h"
terminated = "2h"

[orchestrations.order]
on_cancel = "undo_order"
undoes = true

[orchestrations.large_order]
deadline = "2h"
on_cancel = "undo_order"
undoes = true

[activities."*"]
retry_for = "1h"
timeout = "10m"

[activities.print_label]
retry_except = ["InvalidAddress"]

[activities.charge_card]
concurrent = 5
timeout = "30s"

[schedules.stock-report]
every = "1m"
start = "stock_report"
"#;

pub(super) const PRODUCTS: [&str; 5] = ["lamp", "chair", "kettle", "rug", "clock"];

/// The address of this order is wrong at first. No retry helps, so it needs a repair.
pub(super) const BAD_ORDER: &str = "order-4";
static IS_ADDRESS_CORRECTED: AtomicBool = AtomicBool::new(false);

/// The carrier is down during these seconds of each period.
const OUTAGE: Range<i64> = 10..70;
const OUTAGE_PERIOD: i64 = 600;

const ORCHESTRATORS: [(&str, fn(&mut Context<'_>, &Value) -> Outcome); 5] = [
    ("order", order),
    ("large_order", large_order),
    ("shipment", shipment),
    ("undo_order", undo_order),
    ("stock_report", stock_report),
];

/// Each activity with its shortest duration in milliseconds.
const ACTIVITIES: [(&str, u64); 9] = [
    ("reserve_item", 40),
    ("charge_card", 250),
    ("print_label", 60),
    ("book_carrier", 150),
    ("book_own_van", 100),
    ("send_receipt", 80),
    ("refund", 300),
    ("release_item", 40),
    ("count_stock", 500),
];

fn order(context: &mut Context<'_>, order: &Value) -> Outcome {
    pay(context, order)?;
    ship(context, order, "carrier")
}

/// It needs no carrier, so that a visitor's approval also succeeds during the outage. As in the tutorial, only
/// `true` approves.
fn large_order(context: &mut Context<'_>, order: &Value) -> Outcome {
    pay(context, order)?;
    context.custom_status = Some(json!({ "stage": "awaiting approval" }));
    if context.wait_for_event("approval")? != true {
        return reject(context, order);
    }
    ship(context, order, "van")
}

fn pay(context: &mut Context<'_>, order: &Value) -> Outcome {
    context.custom_status = Some(json!({ "stage": "paying" }));
    context.call_all("reserve_item", list(&order["items"]))?;
    context.call("charge_card", &payment(context, order))
}

fn reject(context: &mut Context<'_>, order: &Value) -> Outcome {
    context.custom_status = Some(json!({ "stage": "rejected" }));
    context.call("refund", &payment(context, order))?;
    context.call_all("release_item", list(&order["items"]))?;
    Ok(json!({ "refunded": order["amount"], "reason": "the data of the approval was not true" }))
}

fn payment(context: &Context<'_>, order: &Value) -> Value {
    json!({ "order": context.instance, "amount": order["amount"] })
}

fn ship(context: &mut Context<'_>, order: &Value, by: &str) -> Outcome {
    context.custom_status = Some(json!({ "stage": "shipping" }));
    let parcel = json!({ "by": by, "items": order["items"] });
    let booking =
        context.call_child("shipment", format!("{}:shipment", context.instance), &parcel)?;
    for product in list(&order["items"]).iter().filter_map(Value::as_str) {
        context.signal(&format!("@sales@{product}"), "add");
    }
    context.call("send_receipt", order)?;
    context.custom_status = Some(json!({ "stage": "shipped" }));
    Ok(booking)
}

fn shipment(context: &mut Context<'_>, parcel: &Value) -> Outcome {
    context.call("print_label", parcel)?;
    context.call(if parcel["by"] == "van" { "book_own_van" } else { "book_carrier" }, parcel)
}

fn undo_order(context: &mut Context<'_>, end: &Value) -> Outcome {
    let inputs_of = |name: &str| {
        let steps = list(&end["steps"]).iter().filter(|step| step["name"] == name);
        Vec::from_iter(steps.map(|step| step["input"].clone()))
    };
    let charge = inputs_of("charge_card").pop().unwrap_or_default();
    if !charge.is_null() {
        context.call("refund", &charge)?;
    }
    context.call_all("release_item", &inputs_of("reserve_item"))?;
    Ok(json!({ "refunded": charge["amount"] }))
}

fn stock_report(context: &mut Context<'_>, _: &Value) -> Outcome {
    context.call_all("count_stock", &PRODUCTS.map(Value::from))
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

#[derive(Clone, Copy)]
pub(super) struct Shop {
    /// In nanoseconds since the Unix epoch.
    opened: i64,
}

impl Shop {
    pub(super) fn open() -> Shop {
        Shop { opened: clock::scheduler_now() }
    }

    pub(super) fn is_carrier_down(self) -> bool {
        OUTAGE.contains(&((clock::scheduler_now() - self.opened) / 1_000_000_000 % OUTAGE_PERIOD))
    }
}

impl Program for Shop {
    fn names(self) -> Names {
        Names {
            orchestrations: ORCHESTRATORS.map(|it| it.0).into(),
            activities: ACTIVITIES.map(|it| it.0).into(),
            entity: "sales",
        }
    }

    fn run_turn(
        self,
        id: &str,
        started: &wire::ExecutionStartedEvent,
        events: &[EventType],
    ) -> Option<(Vec<wire::OrchestratorAction>, Option<Text>)> {
        let (_, orchestrator) =
            ORCHESTRATORS.iter().find(|it| it.0.eq_ignore_ascii_case(&started.name))?;
        Some(context::run_turn(id, events, |context| {
            orchestrator(context, &value_of(&started.input))
        }))
    }

    async fn run_activity(
        self,
        _: &str,
        request: &wire::ActivityRequest,
    ) -> Option<ActivityResult> {
        let (name, millis) = ACTIVITIES.into_iter().find(|it| it.0 == request.name)?;
        tokio::time::sleep(Duration::from_millis(fastrand::u64(millis..2 * millis))).await;
        let failure = |error_type: &str, message: &str| wire::TaskFailureDetails {
            error_type: error_type.to_owned(),
            error_message: message.to_owned(),
            ..Default::default()
        };
        let instance = request.orchestration_instance.as_ref().map_or("", |it| &it.instance_id);
        let is_bad_order = instance.split(':').next() == Some(BAD_ORDER);
        Some(match name {
            "print_label"
                if is_bad_order && !IS_ADDRESS_CORRECTED.swap(true, Ordering::Relaxed) =>
            {
                Err(failure("InvalidAddress", "the address has no house number"))
            }
            "book_carrier" if self.is_carrier_down() => {
                Err(failure("ConnectionError", "the carrier's service refuses connections"))
            }
            // A healthy shop has some retries too.
            "charge_card" if fastrand::u32(..40) == 0 => {
                Err(failure("TimeoutError", "the bank has not answered in time"))
            }
            _ => {
                Ok(json!({ "reference": format!("{:08X}", fastrand::u32(..)) }).to_string().into())
            }
        })
    }
}
