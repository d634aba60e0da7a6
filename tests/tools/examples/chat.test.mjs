// Tests the page of the chat in a browser. The test decides when the model writes its next word.

import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { cleanUp, until } from "../dashboard/support.mjs";
import { AWKWARD_TEXT, checkLayout, untilShown, withApp } from "./pages.mjs";

afterEach(cleanUp);

const withChat = (body) => withApp("tests.tools.examples.stepped_chat", [], body);
const finishedAnswers = (page) => page.locator('.answer[aria-busy="false"]');

async function ask(page, question) {
  await page.getByLabel("Your question").fill(question);
  await page.getByRole("button", { name: "Ask" }).click();
}

test("the words appear one by one, also after a reload", () => withChat(async (page, app) => {
  const model = app.child.stdin;
  const beginning = `Question 1 was: ${AWKWARD_TEXT}`;
  await ask(page, AWKWARD_TEXT);
  model.write("\n");
  await untilShown(page, beginning);
  model.write("\n");
  await untilShown(page, `${beginning} I`);
  await page.reload();
  await untilShown(page, `${beginning} I`);
  model.write("\n");
  await untilShown(page, `${beginning} I only`);

  await ask(page, "42");
  await checkLayout(page, "chat");
  model.end();
  await finishedAnswers(page).nth(1).waitFor();
  await page.reload();
  await untilShown(page, /^Question 2 was: 42 .* continue\.$/);
  assert.deepEqual(await page.locator(".question").allTextContents(), [AWKWARD_TEXT, "42"]);
}));

test("a message counts once after a lost answer", () => withChat(async (page, app) => {
  app.child.stdin.end();
  await page.goto("/?id=ann");
  async function loseAnswer(route) {
    await route.fetch();
    await route.abort();
  }
  await page.route("**/messages/*", loseAnswer, { times: 1 });
  const repetition = page.waitForResponse("**/messages/*");
  await ask(page, "Once?");
  await repetition;

  const read = async (name) => (await page.request.get(`/chats/ann/${name}`)).json();
  assert.equal((await read("messages")).length, 1);
  await finishedAnswers(page).waitFor();
  await until("the draft is deleted", async () => (await read("draft")) === null);
}));
