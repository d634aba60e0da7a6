// Tests the page of the shop in a browser.

import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import { afterEach, test } from "node:test";
import { cleanUp, until } from "../dashboard/support.mjs";
import { AWKWARD_TEXT, checkLayout, untilShown, withApp } from "./pages.mjs";

afterEach(cleanUp);

/** Calls `body` with the page, and with a function that answers the shop's next request to a service. */
async function withShop(body) {
  const waiting = [];
  const services = http.createServer((_, response) => waiting.push(response)).listen(0, "127.0.0.1").unref();
  await once(services, "listening");
  async function complete(action, meanwhile) {
    const response = await until(`the shop asks for ${action}`, () => waiting.shift());
    assert.equal(response.req.url, `/${action}`);
    await meanwhile?.();
    response.end();
  }
  const variables = [`SERVICES_URL=http://127.0.0.1:${services.address().port}`];
  await withApp("examples.shop", variables, (page) => body(page, complete));
  assert.equal(waiting.length, 0);
}

const button = (page, name) => page.getByRole("button", { name });
const untilProgress = (page, percent) => page.locator(`progress[value="${percent}"]`).waitFor();

async function order(page, item) {
  await page.getByLabel("What would you like?").fill(item);
  await button(page, "Order").click();
  await untilShown(page, "The order is open.");
  assert.equal(await page.locator("#item").textContent(), item);
}

test("the bar follows each step, and a second payment is refunded", () => withShop(async (page, complete) => {
  await order(page, AWKWARD_TEXT);
  await button(page, "Pay").click();
  await untilProgress(page, 25);
  await complete("pick");
  await untilProgress(page, 50);
  await page.reload();
  await untilProgress(page, 50);
  await checkLayout(page, "shop");
  await complete("pack");
  await untilProgress(page, 75);
  await complete("ship");
  await untilProgress(page, 100);
  await untilShown(page, "The order is shipped.");
  assert.ok(await button(page, "Cancel").isDisabled());

  await button(page, "Pay").click();
  await complete("refund");
  await untilShown(page, /Payment \w+ is refunded/);
}));

test("the payment of a cancelled order is refunded", () => withShop(async (page, complete) => {
  await order(page, '{"price": 1.0}');
  await button(page, "Cancel").click();
  await untilShown(page, "The order is cancelled.");
  await button(page, "Pay").click();
  await complete("refund");
  await untilShown(page, /Payment \w+ is refunded/);
  await untilShown(page, "The order is cancelled.");
}));

for (const [before, running, after, end] of [
  [["pick"], "pack", ["restock", "refund"], "cancelled"],
  [["pick", "pack"], "ship", [], "shipped"],
]) {
  test(`an order is ${end} after a cancel during ${running}`, () => withShop(async (page, complete) => {
    await order(page, "a book");
    await button(page, "Pay").click();
    for (const action of before) await complete(action);
    await complete(running, async () => {
      const answer = page.waitForResponse((it) => it.request().method() === "DELETE");
      await button(page, "Cancel").click();
      assert.equal((await answer).status(), 200);
    });
    for (const action of after) await complete(action);
    await untilShown(page, `The order is ${end}.`);
  }));
}

test("the webhook refuses a report without usable ids", () => withShop(async (page) => {
  for (const data of [[], { order: "7" }, { payment: "a/b", order: "7" }, { payment: "a", order: "ann@shop" }]) {
    assert.equal((await page.request.post("/webhook", { data })).status(), 400);
  }
}));
