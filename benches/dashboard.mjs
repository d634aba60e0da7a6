// Measures what open dashboards cost the server during `durahub bench sequence`. Needs Linux.
//
//   tests/run-with-tools dashboard::live   # installs the driver of the browser
//   TEST_DURAHUB=target/release/durahub TEST_TOOLS=$PWD/target/sdk node benches/dashboard.mjs [PAIRS] [TABS] [search]
//
// Each pair has one run with paused tabs and one run with live tabs, in alternating order. The runs are short and use
// one server, because the speed of a shared machine drifts. With `search`, a search without matches also reads through
// all instances again and again.

import { execFile } from "node:child_process";
import fs from "node:fs";
import { promisify } from "node:util";

import { DURAHUB, Server, cleanUp, launchBrowser, temporaryFolder } from "../tests/tools/dashboard/support.mjs";

const [pairs = 10, tabs = 10, search] = process.argv.slice(2);
const INSTANCES = 6000;
const PAGES = ["", "/orchestrations?q=root:yes", "/orchestrations/waiting", "/workers",
  "/orchestrations?q=status:running"];

/** User time and system time of a process, in clock ticks. */
function cpuTime(pid) {
  const fields = fs.readFileSync(`/proc/${pid}/stat`, "utf8").split(" ");
  return Number(fields[13]) + Number(fields[14]);
}

const server = await Server.start(`--data-dir=${temporaryFolder()}/data`);
const hub = await server.hub();
await hub.start("waiting", "Later", null, { scheduledStartAt: "2200-01-01T00:00:00Z" });
const context = await (await launchBrowser()).newContext();
for (let tab = 0; tab < tabs; tab++) await (await context.newPage()).goto(hub.url + PAGES[tab % PAGES.length]);
let [areLive, updates] = [true, 0];
context.on("response", (response) => (updates += Number(response.status() === 200)));

async function measure(hasDashboards) {
  if (hasDashboards !== areLive) await Promise.all(context.pages().map((page) => page.keyboard.press("r")));
  [areLive, updates] = [hasDashboards, 0];
  let isRunning = true;
  const searching = (async () => {
    for (let page = ""; hasDashboards && search && isRunning; ) {
      page = (await hub.api("GET", `/orchestrations?q=tag:no=match*&page=${page}`)).next ?? "";
      if (!page) await new Promise((resolve) => setTimeout(resolve, 1000));
    }
  })();
  const args = [`--endpoint=http://${server.grpc}`, "--task-hub=default", `--instances=${INSTANCES}`, "--output=json"];
  const before = cpuTime(server.process.child.pid);
  const report = JSON.parse((await promisify(execFile)(DURAHUB, ["bench", "sequence", ...args])).stdout);
  const cpu = cpuTime(server.process.child.pid) - before;
  isRunning = false;
  await searching;
  return { cpu, rate: report.orchestrations_per_second, p99: report.latency_ms.p99, updates };
}

const ratios = { cpu: [], rate: [], p99: [] };
try {
  // The first run fills the caches.
  await measure(true);
  for (let pair = 0; pair < pairs; pair++) {
    const results = {};
    for (const isOpen of pair % 2 ? [true, false] : [false, true]) results[isOpen] = await measure(isOpen);
    for (const name in ratios) ratios[name].push(results.true[name] / results.false[name]);
    console.log(JSON.stringify({ without: results.false, with: results.true }));
  }
} finally {
  await cleanUp();
}
for (const [name, values] of Object.entries(ratios)) {
  values.sort((a, b) => a - b);
  const median = (values[(values.length - 1) >> 1] + values[values.length >> 1]) / 2;
  console.log(`${name}: median ratio ${median.toFixed(3)} (${values[0].toFixed(3)} to ${values.at(-1).toFixed(3)})`);
}
