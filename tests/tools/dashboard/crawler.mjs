// Fills a task hub with the help of `hostile.py`, and follows the links of its pages.

import { until } from "./support.mjs";

/** Starts a suspended orchestration with all kinds of steps. All names are `name`, and all payloads are `text`. */
export async function fillAllFields(hub, id, name, text) {
  const labels = { name, version: name, tags: { [name]: name, "durabletask.displayName": name } };
  await hub.instance(id, "PUT", "", { ...labels, input: text });
  await until(`only an activity, a timer and a held lock of ${id} are open`, async () => {
    const open = (await hub.instance(id, "GET", "/steps")).items.filter((step) => step.state === "open");
    return open.length === 3 && open[2].startedAt;
  });
  await until("the schedule has a state", async () =>
    (await hub.api("GET", "/schedules")).items.some((it) => it.scheduleId === id.slice(0, 80) && it.interval));
  await hub.instance(id, "POST", "/suspend", { reason: text });
  await hub.untilStatus(id, "suspended");
  await hub.instance(id, "POST", `/events/${encodeURIComponent(name)}`, { input: text });
  const schedule = { cron: ["@yearly"], orchestration: name, version: name, tags: { [name]: name } };
  await hub.api("PUT", "/server-schedules/yearly", { ...schedule, input: text.slice(0, 10_000) });
  const job = { action: "raise", q: `name:${JSON.stringify(name)} status:failed`, event: name };
  await hub.api("POST", "/jobs", { ...job, payload: text.slice(0, 1000) });
}

/** Starts an orchestration whose step 1 the server retries. The error has the type `name` and the message `text`. */
export async function startRetried(hub, id, name, text, retryExcept = []) {
  await hub.api("PUT", "/limits/activity/*", { retryForMilliseconds: -1, retryExcept });
  await hub.instance(id, "PUT", "", { name, input: text, tags: { end: "retried" } });
  await until(`${id} is retried`, async () => (await hub.instance(id, "GET", "/steps")).items[1]?.serverRetries);
}

/** Calls `visit` for `start` and for the linked pages below it. `visit` returns the HTML. Returns all routes. */
export async function crawl(start, visit) {
  const routes = new Map([[start, start]]);
  for (const route of routes.values()) {
    for (const [, href] of (await visit(route)).matchAll(/<a [^>]*href="([^"]*)"/g)) {
      const { pathname, search, searchParams } = new URL(href.replaceAll("&amp;", "&"), "http://localhost");
      // Without this, the crawler would visit each combination of a step, a tab and the open rows.
      for (const name of searchParams.has("step") ? ["open", "tab", "only"] : ["open", "sort"]) searchParams.delete(name);
      const key = `${pathname}?${searchParams}`;
      if (pathname.startsWith(start) && !routes.has(key)) routes.set(key, pathname + search);
    }
  }
  return [...routes.values()];
}
