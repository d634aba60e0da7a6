// The page of one order.

import { element, follow, pageId, send } from "../../common/static/client.js";

/** @typedef {{ status: string, item: string | null, payments: Record<string, string> }} Order */

/** @type {Record<string, string>} */
const DECISIONS = { ship: "accepted", shipped: "accepted", refund: "being refunded", refunded: "refunded" };

const orderId = pageId();
const path = `/orders/${encodeURIComponent(orderId)}`;
const form = element("form", HTMLFormElement);
const cancel = element("cancel", HTMLButtonElement);
const progress = element("progress", HTMLProgressElement);
let followsProgress = false;

/** @param {number | null} percent */
function showProgress(percent) {
  progress.value = Math.max(progress.value, percent ?? 0);
}

/** @param {Order | null} order */
function showOrder(order) {
  form.hidden = order !== null && order.status !== "new";
  element("order", HTMLElement).hidden = !form.hidden;
  if (!order) return;

  element("item", HTMLElement).textContent = order.item;
  element("status", HTMLElement).textContent = `The order is ${order.status}.`;
  cancel.disabled = !["open", "paid"].includes(order.status);
  if (order.status === "shipped") showProgress(100);

  const list = element("payments", HTMLElement);
  list.replaceChildren();
  for (const [payment, decision] of Object.entries(order.payments)) {
    const row = document.createElement("li");
    row.textContent = `Payment ${payment.slice(0, 8)} is ${DECISIONS[decision]}.`;
    list.append(row);
    if (decision === "ship" && !followsProgress) {
      followsProgress = true;
      follow(`/payments/${payment}/progress`, showProgress);
    }
  }
}

form.addEventListener("submit", (event) => {
  event.preventDefault();
  send("PUT", path, { item: element("wish", HTMLInputElement).value });
});
cancel.addEventListener("click", () => send("DELETE", path));
element("pay", HTMLElement).addEventListener("click", () => {
  send("POST", "/webhook", { payment: crypto.randomUUID(), order: orderId });
});
follow(path, showOrder);
