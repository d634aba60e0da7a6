//! Tells a cancel when all descendants that it has reached have ended (invariant S22).
//!
//! An orchestration can count its open children. But its cancel also reaches the children of its earlier generations, and passes
//! through ended children to theirs. It knows neither these descendants nor their number.
//!
//! So each message of the cancel has a receipt with a random number, its *share*. A running descendant returns the receipt at its
//! end. An ended one divides it among its children, so that the XOR of the new shares is the old one. The orchestration stores
//! only the XOR of the shares that are out. This is 0 when all have returned, in whichever order they arrive.

use crate::decide::Plan;
use crate::decide::instances::start::hash_seed;
use crate::read;
use crate::state::message::MessageBody;
use crate::state::{HubId, InstanceKey, Receipt};

impl Plan<'_> {
    /// Takes a new receipt out of `whole`, which keeps the rest.
    pub(crate) fn split_receipt(&self, whole: &mut Option<Receipt>) -> Option<Receipt> {
        let whole = whole.as_mut()?;
        let share = hash_seed(self.stamp.seed ^ hash_seed(whole.share));
        whole.share ^= share;
        Some(Receipt { share, is_for_open_child: false, ..whole.clone() })
    }

    pub(crate) fn return_receipts(
        &mut self,
        hub: HubId,
        receipts: impl IntoIterator<Item = Receipt>,
    ) {
        for receipt in receipts {
            self.send(hub, receipt.instance.clone(), MessageBody::ReceiptReturned(receipt));
        }
    }
}

pub(crate) fn receive_receipt(plan: &mut Plan<'_>, at: &InstanceKey, receipt: &Receipt) {
    let Some(mut record) = read::active(plan.view, at, receipt.generation) else { return };
    // The wait can have ended with the grace.
    let Some(cancel) = record.open_cancel().filter(|it| it.open_receipts != 0) else { return };
    cancel.open_receipts ^= receipt.share;
    cancel.unreported += u32::from(receipt.was_kept);
    plan.write(at, record);
}
