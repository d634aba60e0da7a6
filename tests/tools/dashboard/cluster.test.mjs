// Tests the dashboard on a cluster of three processes. Each test continues with the cluster of the previous one.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { assertCountsEqualLists, assertOneEventEach, startMany, untilReaches } from "./bulk.mjs";
import { runCommand } from "./forms.mjs";
import { reserveAddresses } from "./ports.mjs";
import { Hub, Server, cleanUp, launchBrowser, temporaryFolder, until, withPage } from "./support.mjs";

const IDS = [1, 2, 3];
const [nodes, flags] = [{}, {}];
let browser;

before(async () => {
  browser = await launchBrowser();
  const addresses = await reserveAddresses(9);
  for (const id of IDS) {
    flags[id] = {
      "node-id": id, "data-dir": temporaryFolder(), partitions: 2, "drain-timeout": "5m",
      "peer-addr": addresses[id - 1], "grpc-addr": addresses[id + 2], "http-addr": addresses[id + 5],
      "initial-cluster": IDS.map((member) => `${member}=${addresses[member - 1]}`).join(),
    };
  }
});
after(cleanUp);

function launch(id) {
  nodes[id] = new Server(Object.entries(flags[id]).map(([name, value]) => `--${name}=${value}`));
  Object.assign(nodes[id], { url: `http://${flags[id]["http-addr"]}`, grpc: flags[id]["grpc-addr"] });
}

const readiness = (id) => fetch(`${nodes[id].url}/readyz`).then((answer) => answer.status, () => null);
const cluster = (id = 1) => nodes[id].api("GET", "/cluster");
const shows = (page, selector, hasText) => page.locator(selector, { hasText }).first().waitFor();

/** Waits until the cluster has no reason to move a leader. */
async function untilBalanced() {
  for (const id of IDS) await until(`node ${id} is ready`, async () => (await readiness(id)) === 200);
  await until("each node leads one partition", async () => {
    const leaders = (await cluster()).partitions.map((it) => it.leader);
    return IDS.every((id) => leaders.includes(id));
  });
}

test("a node says that it is starting, and shows the dashboard when the cluster has formed", async () => {
  launch(1);
  await until("node 1 answers", () => readiness(1));
  await withPage(browser, { failedLoads: true }, async (page) => {
    assert.equal((await page.goto(`${nodes[1].url}/cluster`)).status(), 503);
    await shows(page, "h1", "This node is starting");
    const { body, headers } = await nodes[1].request("GET", "/hubs");
    assert.deepEqual([body.code, headers.get("retry-after")], ["UNAVAILABLE", "1"]);
    [2, 3].forEach(launch);
    await shows(page, "#headline", "Every partition has a leader. The cluster has 3 nodes.");
  });
  await untilBalanced();
});

/** With the label of a `command`, runs this command instead of submitting each form. */
const changeLeaders = (command) =>
  withPage(browser, {}, async (page) => {
    const submit = async (place, link, button) => {
      await place.getByRole("link", { name: link, exact: true }).click();
      if (command) {
        await runCommand(page, command);
        return page.reload();
      }
      await page.getByRole("dialog").getByRole("button", { name: button }).click();
      await page.getByRole("dialog").waitFor({ state: "hidden" });
    };
    const row = '#nodes tr[data-key="3"]';
    await page.goto(`${nodes[1].url}/cluster`);
    await submit(page.locator(row), "Drain…", "Drain");
    await shows(page, row, "draining");
    const leaders = await until("nodes 1 and 2 lead all partitions", async () => {
      const all = (await cluster()).partitions.map((it) => it.leader);
      return [...new Set(all)].sort().join() === "1,2" && all;
    });
    // One node leads two partitions. A move of one of them keeps the balance, so the cluster does not undo the move.
    const partition = leaders.findIndex((id, index) => leaders.indexOf(id) < index);
    const target = 3 - leaders[partition];
    const cell = page.locator("#replicas tbody tr").nth(partition).locator("td").nth(target);
    await submit(cell, "Lead…", "Move");
    await cell.getByText("leader", { exact: true }).waitFor();
    assert.equal((await cluster(target)).partitions[partition].leader, target);
    await submit(page.locator(row), "Undrain…", "Undrain");
    await shows(page, row, "active");
    await untilBalanced();
  });

test("the Cluster page drains a node, moves a leader, and undrains the node", () => changeLeaders());
test("its durahub commands do the same", () => changeLeaders("Command line"));
test("its curl commands do the same", () => changeLeaders("REST API"));

test("every node shows the workers, the refused names and the counts of the whole cluster", async () => {
  const mail = await nodes[2].hub("mail");
  const worker = await mail.worker("--other-application", "--unfiltered");
  for (const id of await startMany(mail, "Invoice", 12)) await mail.untilStatus(id, "failed");
  await withPage(browser, {}, async (page) => {
    for (const hub of IDS.map((id) => new Hub(nodes[id], "mail"))) {
      await assertCountsEqualLists(hub);
      assert.deepEqual((await hub.api("GET", "/workers")).items.map((it) => [it.name, it.node]), [["mail-1", 2]]);
      await page.goto(`${hub.url}/workers`);
      await shows(page, "#attention", "Worker mail-1 does not know the orchestrator Invoice. It has refused 12 work");
      await shows(page, "main tr", /mail-1.*127\.0\.0\.1/);
      await page.goto(hub.url);
      await shows(page, "main a", /12\s*failed/);
      await until("the chart has 12 failures", async () =>
        (await hub.api("GET", "/series")).points.reduce((sum, point) => sum + point.failed, 0) === 12);
    }
  });
  await worker.kill();
});

test("a job continues when the leader of the metadata is killed", async () => {
  const first = await nodes[1].hub("events");
  const ids = await startMany(first, "Approval", 150);
  await first.api("POST", "/jobs", { action: "raise", q: "id:*", event: "approve", rate: 15 });
  await untilReaches("the progress", 10, async () => (await first.api("GET", "/jobs/1")).changed);
  const leader = await until("the metadata has a leader", async () => (await cluster()).partitions[0].leader);
  await nodes[leader].process.kill();
  const [killedAt, other] = [new Date(), nodes[(leader % 3) + 1]];
  await withPage(browser, {}, async (page) => {
    await page.goto(`${other.url}/cluster`);
    await shows(page, "#headline", `Node ${leader} does not answer.`);
  });
  const phase = async () => (await other.request("GET", "/hubs/events/jobs/1")).body.phase;
  await until("the job finishes", async () => (await phase()) === "finished");
  await assertOneEventEach(new Hub(other, "events"), ids, killedAt);
  launch(leader);
  await untilBalanced();
});

test("another node names the worker of an activity, and the node of this worker says that it drains", async () => {
  const hub = await nodes[3].hub("shop");
  const worker = await hub.worker();
  await hub.start("slow", "ShipFlow", { sleep: { PrintLabel: 36000 } });
  await withPage(browser, {}, async (page) => {
    for (const id of IDS) {
      await page.goto(`${nodes[id].url}/hubs/shop/orchestrations/slow`);
      await shows(page, "#headline", /PrintLabel.*shop-1|shop-1.*PrintLabel/);
    }
    // The node waits for the running activity.
    nodes[3].process.child.kill("SIGTERM");
    await shows(page, "#attention", "This node is draining, and will stop soon.");
  });
  await worker.kill();
});

test("without a quorum, the pages say so and show local rows, while the API refuses to answer", async () => {
  for (const id of [2, 3]) await nodes[id].process.kill();
  const answer = nodes[1].request("GET", "/hubs/mail/orchestrations");
  await withPage(browser, {}, async (page) => {
    for (const [route, text] of [
      ["mail", /12\s*failed/],
      ["mail/orchestrations", "Invoice-11"],
      ["shop/orchestrations/slow", "PrintLabel"],
      ["events/jobs/1", /finished/i],
    ]) {
      assert.equal((await page.goto(`${nodes[1].url}/hubs/${route}`)).status(), 200, route);
      await shows(page, "#attention", /no leader\. (Its|Their) data may be old/);
      await shows(page, "main", text);
    }
    await page.goto(`${nodes[1].url}/cluster`);
    await shows(page, "#headline", "Partitions 1, 2 have no leader.");
  });
  assert.equal((await answer).status, 503);
});
