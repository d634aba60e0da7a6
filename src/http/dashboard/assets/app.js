// Adds live updates, dialogs, keys and settings to pages that also work without this script.
"use strict";

/** Time between two requests for the version of a page, in milliseconds. */
const POLL = 500;
/** A page that changes all the time is updated at this interval. The page of an instance keeps `POLL`. */
const BUSY_POLL = 3000;
/** A page is read again at this age, because workers and relative times change without a new version. */
const MAX_AGE = 5000;
/** Both intervals are at least this many times as long as the server has needed for the page, up to `PAUSE_MAX`. */
const COST_FACTOR = 30;
const PAUSE_MAX = 30000;
const REQUEST_TIMEOUT = 20000;
/** The pause before a further pass of a repair doubles between these times. */
const FIRST_PASS_PAUSE = 500;
const PASS_PAUSE_MAX = 8000;
const DISMISSED_FOR = 3600000;
/** In seconds. */
const YEAR = 365 * 86400;

/** @type {(selector: string, root?: ParentNode) => HTMLElement | null} */
const one = (selector, root = document) => root.querySelector(selector);
/** @type {(selector: string, root?: ParentNode) => HTMLElement[]} */
const all = (selector, root = document) => Array.from(root.querySelectorAll(selector));
/** @type {(milliseconds: number) => Promise<void>} */
const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));
/** @type {(response: Response) => Promise<Document>} */
const parse = async (response) => new DOMParser().parseFromString(await response.text(), "text/html");
/** @type {(id: string) => HTMLDialogElement} */
const dialog = (id) => /** @type {HTMLDialogElement} */ (document.getElementById(id));
const FIELDS = "input:not([type=checkbox], [type=radio]), textarea, select";

// --- Settings ---

/**
 * Reads a value from the storage of the browser, after it has stored `value`. A browser can forbid the storage.
 * @type {(key: string, value?: string) => string}
 */
function stored(key, value) {
  try {
    if (value !== undefined) localStorage.setItem(`durahub.${key}`, value);
    return localStorage.getItem(`durahub.${key}`) ?? "";
  } catch {
    return "";
  }
}

function applySettings() {
  Object.assign(document.documentElement.dataset, { script: "", theme: stored("theme"), rows: stored("rows") });
  // The server reads typed times in the zone of this cookie.
  const zone = stored("zone") === "local" ? Intl.DateTimeFormat().resolvedOptions().timeZone : "";
  const [prefix, secure] = location.protocol === "https:" ? ["__Host-", "; secure"] : ["", ""];
  document.cookie = `${prefix}durahub-zone=${zone}; path=/; samesite=lax; max-age=${zone ? YEAR : 0}${secure}`;
  showTimes(document);
}

/**
 * Hides the problems that the user has dismissed in the last hour, after it has added `key` to them.
 * @type {(root: ParentNode, key?: string) => void}
 */
function hideDismissed(root, key) {
  /** @type {[string, number][]} */
  const entries = JSON.parse(stored("dismissed") || "[]");
  const dismissed = new Map(entries.filter(([, time]) => Date.now() - time < DISMISSED_FOR));
  if (key) stored("dismissed", JSON.stringify([...dismissed.set(key, Date.now())]));
  for (const line of all("#attention p", root)) if (dismissed.has(line.dataset.key ?? "")) line.remove();
  const [more, rest] = [one("#attention details", root), all("#attention details p", root)];
  if (!one("#attention > p", root) || rest.length === 0) more?.replaceWith(...rest);
  else one("#attention summary", root)?.replaceChildren(`${rest.length} more`);
}

/** @type {(root: ParentNode) => void} */
function showTimes(root) {
  const isLocal = stored("zone") === "local";
  for (const element of all("time", root)) {
    const time = new Date(element.getAttribute("datetime") ?? "");
    const shifted = new Date(time.getTime() - (isLocal ? time.getTimezoneOffset() * 60000 : 0));
    element.title = shifted.toISOString().replace("T", " ").replace("Z", isLocal ? " local" : " UTC");
    if (element.dataset.format === "exact") element.textContent = element.title;
    if (element.dataset.format === "minute") element.textContent = element.title.slice(11, 16);
    if (element.dataset.format === "zone") element.textContent = element.title.slice(11, 16) + element.title.slice(23);
  }
}

/**
 * Shows the saved views of this list, after `change` has edited the map from names to queries.
 * @type {(change?: (views: Map<string, string>) => void) => void}
 */
function showViews(change) {
  const key = `views.${location.pathname}`;
  const views = new Map(JSON.parse(stored(key) || "[]"));
  change?.(views);
  if (change) stored(key, JSON.stringify([...views]));
  one("#saved-views")?.replaceChildren(...[...views].flatMap(([name, query]) => [
    Object.assign(document.createElement("a"), {
      href: location.pathname + query, textContent: name, ariaCurrent: query === location.search ? "true" : null,
    }),
    Object.assign(document.createElement("button"), {
      className: "quiet", textContent: "×", ariaLabel: `Delete the view ${name}`,
      onclick: () => showViews((views) => views.delete(name)),
    }),
  ]));
}

// --- Live updates ---

let isPaused = false;
let updatedAt = Date.now();
/** Counts the changes of the URL without a page load. An answer for an earlier URL is dropped. */
let navigations = 0;
let shownQuery = "";

/** @type {(node: Node) => string} */
const keyOf = (node) =>
  node.nodeName + (node instanceof Element ? node.getAttribute("id") ?? node.getAttribute("data-key") ?? "" : "");

/**
 * Whether an update of this part would disturb the user.
 * @type {(part: Element) => boolean}
 */
function isInUse(part) {
  const selection = getSelection();
  const hasSelection = selection !== null && !selection.isCollapsed && selection.containsNode(part, true);
  return hasSelection || one(`:is(${FIELDS}):focus, .menu[open]`, part) !== null;
}

/**
 * Changes `old` until it equals `fresh`. Unchanged nodes stay, with their focus, scroll position and check marks.
 * @type {(old: Node, fresh: Node) => void}
 */
function morph(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (!(old instanceof Element && fresh instanceof Element)) return void (old.nodeValue = fresh.nodeValue);
  if (old.hasAttribute("data-keep") || (old.matches("section") && isInUse(old))) return;
  if (fresh.hasAttribute("data-failed")) {
    old.setAttribute("data-failed", "");
    one(":scope > .problem", old)?.remove();
    return old.prepend(...fresh.childNodes);
  }
  for (const name of old.getAttributeNames()) {
    if (name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  const unused = [...old.childNodes];
  const children = [...fresh.childNodes].map((child) => {
    const index = unused.findIndex((candidate) => keyOf(candidate) === keyOf(child));
    if (index < 0) return child;
    morph(unused[index], child);
    return unused.splice(index, 1)[0];
  });
  unused.forEach((child) => child.remove());
  children.forEach((child, index) => {
    if (old.childNodes[index] !== child) old.insertBefore(child, old.childNodes[index] ?? null);
  });
}

/** @type {(text: string, needsLogin?: boolean) => void} */
function showConnection(text, needsLogin = false) {
  const [line, message, login] = all("#connection, #connection > *");
  if (message.textContent !== text) message.textContent = text;
  [line.hidden, login.hidden] = [!text, !needsLogin];
  document.body.classList.toggle("outdated", Boolean(text));
}

/**
 * Requests a page and shows it, unless its version is still `version`. Returns whether the page was unchanged.
 * @type {(url: string, version?: string) => Promise<boolean>}
 */
async function update(url, version = "") {
  const navigation = navigations;
  const age = `This page shows the data of ${new Date(updatedAt).toLocaleTimeString()}.`;
  try {
    const signal = AbortSignal.timeout(REQUEST_TIMEOUT);
    const response = await fetch(url, { headers: { "Durahub-Version": version }, signal });
    if (response.status === 204) return true;
    const page = await parse(response);
    if (navigation !== navigations) return true;
    if (response.status === 401) {
      // The issuer renews a single sign-on during a page load, which must not destroy the user's input.
      if (response.headers.has("Durahub-Renew") && !one(`dialog[open], :is(${FIELDS}):focus, :checked[name]`)) location.reload();
      showConnection(`Your login has expired. ${age}`, true);
    } else if (response.status > 404 || !one("#main", page)) {
      const reason = (one("#error", page) ?? one("h1", page))?.textContent ?? `Error ${response.status}`;
      showConnection(`${reason.replace(/\.$/, "")}. ${age}`);
    } else {
      showTimes(page);
      hideDismissed(page);
      const parts = all("#attention, #main", page);
      all("#attention, #main").forEach((part, index) => morph(part, parts[index]));
      [document.title, updatedAt] = [page.title, Date.now()];
      showConnection("");
      showSelection();
    }
  } catch {
    showConnection(`The server does not answer. ${age}`);
  }
  return false;
}

function showLiveState() {
  const button = one("#live");
  const state = isPaused ? "paused" : document.body.matches(".outdated") ? "offline" : "live";
  const text = state === "live" ? state : `${state}, ${Math.round((Date.now() - updatedAt) / 1000)} s old`;
  if (button && button.textContent !== text) [button.textContent, button.dataset.state] = [text, state];
}

/** @type {(main: HTMLElement) => Promise<void>} */
async function keepLive(main) {
  let [changesInARow, notBefore] = [0, 0];
  while (main.dataset.refresh) {
    await sleep(POLL);
    showLiveState();
    if (isPaused || document.hidden || Date.now() < notBefore || !main.dataset.refresh) continue;
    const { refresh, version, cost } = main.dataset;
    const costPause = Math.min(Number(cost) * COST_FACTOR, PAUSE_MAX);
    const isOld = Date.now() - updatedAt > Math.max(MAX_AGE, costPause) || one(".outdated, [data-countdown]") !== null;
    await update(refresh, isOld ? "" : version);
    const isOffline = document.body.matches(".outdated");
    changesInARow = !version || version !== main.dataset.version || isOffline ? changesInARow + 1 : 0;
    // A few changes appear at once. Only a page that keeps changing slows down.
    if (isOffline) notBefore = Date.now() + POLL;
    else if (changesInARow > 3) notBefore = Date.now() + Math.max(one("#steps") ? 0 : BUSY_POLL, costPause);
  }
  one("#live")?.remove();
}

/** Shows the page of the current URL without a page load, so that the scroll position stays. */
async function showLocation() {
  const main = one("#main");
  if (!main?.dataset.refresh) return;
  [navigations, shownQuery] = [navigations + 1, location.search];
  Object.assign(main.dataset, { refresh: location.href, version: "" });
  getSelection()?.removeAllRanges();
  await update(location.href);
}

// --- The list of orchestrations ---

function showSelection() {
  const [scope, selected] = [one("#scope"), all("[name=selected]:checked").length];
  // The ticked rows can leave a live list. An action must not apply to all the others then.
  const isLost = selected === 0 && history.state?.length > 0;
  if (scope) scope.textContent = selected || isLost ? `${selected} selected:` : "All matches:";
  for (const button of all("#selection [name=do]")) button.toggleAttribute("disabled", isLost);
  one("#clear-selection")?.toggleAttribute("hidden", !isLost);
  const checked = selected > 0 && !one("[name=selected]:not(:checked)");
  Object.assign(one("#select-page") ?? {}, { checked, indeterminate: selected > 0 && !checked });
}

/** @type {(isSelected: (id: string | null) => boolean) => void} */
function selectRows(isSelected) {
  for (const box of all("[name=selected]")) Object.assign(box, { checked: isSelected(box.getAttribute("value")) });
}

let isSearching = false;

/** Reads further parts of a search with few matches, until the page is full or the user stops the search. */
async function continueSearch() {
  isSearching = true;
  for (let link; isSearching && (link = one("#continue")); ) {
    link.textContent = "Stop";
    const page = await fetch(link.getAttribute("href") ?? "").then(parse).catch(() => null);
    // The user can stop and continue during the request. Then a second loop may have added these rows.
    if (!link.isConnected) return;
    const end = page && one("#end", page);
    link.textContent = "Continue";
    if (!page || !end) {
      notify("The search was interrupted by an error.");
      break;
    }
    showTimes(page);
    one("#instances tbody")?.append(...all("#instances tbody tr", page));
    one("#instances table")?.toggleAttribute("hidden", !one("#instances tbody tr"));
    one("[rel=prev]", end)?.replaceWith(one("[rel=prev]") ?? "");
    one("#end")?.replaceWith(end);
    showSelection();
  }
  isSearching = false;
}

// --- Forms ---

/** @type {(form: HTMLFormElement, submitter?: HTMLElement | null) => URLSearchParams} */
const valuesOf = (form, submitter) =>
  new URLSearchParams([...new FormData(form, submitter)].map(([name, value]) => [name, String(value)]));

/** @type {(url: string) => Promise<void>} */
async function openForm(url) {
  // After a double click, the second answer would replace the form and its input.
  if (document.body.matches(".busy")) return;
  document.body.classList.add("busy");
  const form = await fetch(url).then(parse).then((page) => one("#action", page), () => null);
  document.body.classList.remove("busy");
  // The page of the form explains why the form is missing.
  if (!form) return location.assign(url);
  showTimes(form);
  dialog("dialog").replaceChildren(form);
  dialog("dialog").showModal();
  const fields = all("input:not([type=hidden], [type=radio], [type=checkbox], [type=submit]), textarea", form);
  // If a link has named the event, its data is what the user must still type.
  const isNamed = fields[0]?.matches("[name=event]:valid");
  (fields[isNamed ? 1 : 0] ?? one("[data-close]", form))?.focus();
}

/** @type {(response: Response) => Promise<string | null | undefined>} */
async function reasonOf(response) {
  if (response.headers.get("content-type")?.includes("json")) return (await response.json()).detail;
  return one("#action .problem, #error", await parse(response))?.textContent;
}

/**
 * Sends a form. After an error, the form stays with its input.
 * @type {(form: HTMLFormElement, submitter: HTMLElement | null, pause?: number) => Promise<void>}
 */
async function sendForm(form, submitter, pause = FIRST_PASS_PAUSE) {
  if (form.ariaBusy) return;
  form.ariaBusy = "true";
  const response = await fetch(form.action, { method: "POST", body: valuesOf(form, submitter) }).catch(() => null);
  if (response?.redirected) return location.assign(response.url);
  const next = response?.ok && one("#action:has([data-repeat], #question)", await parse(response.clone()));
  if (next && one("#question", next)) return showQuestion(form, next);
  if (next) return repeatForm(form, /** @type {HTMLFormElement} */ (next), pause);
  const problem = Object.assign(document.createElement("p"), { className: "problem", role: "alert" });
  if (response?.status === 401) {
    const login = /** @type {HTMLElement} */ (one("#connection a")?.cloneNode(true));
    login.hidden = false;
    problem.append("Your login has expired. ", login, ", and then send this form again.");
  } else {
    const reason = response && (await reasonOf(response).catch(() => null));
    problem.append(reason ?? "The outcome is unknown. Check the state before you send this form again.");
  }
  one(".problem", form)?.remove();
  one("h1", form)?.after(problem);
  problem.scrollIntoView({ block: "nearest" });
  form.ariaBusy = null;
}

/**
 * Shows a form again, with a question. The focus is not on its button, so a second Enter confirms nothing.
 * @type {(form: HTMLElement, next: HTMLElement) => void}
 */
function showQuestion(form, next) {
  form.replaceWith(next);
  const question = one("#question", next);
  question?.setAttribute("tabindex", "-1");
  question?.focus();
}

/**
 * Shows the progress of a repair, and asks for its next pass, unless the user has closed the form.
 * @type {(form: HTMLFormElement, next: HTMLFormElement, pause: number) => Promise<void>}
 */
async function repeatForm(form, next, pause) {
  form.replaceWith(next);
  one("[data-close]", next)?.focus();
  await sleep(pause);
  if (next.isConnected && !next.closest("dialog:not([open])")) await sendForm(next, null, Math.min(2 * pause, PASS_PAUSE_MAX));
}

let previews = 0;

/**
 * Shows the hints and the commands for the current input of a form.
 * @type {(form: HTMLFormElement) => Promise<void>}
 */
async function previewCommands(form) {
  const preview = ++previews;
  await sleep(200);
  if (preview !== previews) return;
  const body = valuesOf(form);
  body.set("preview", "1");
  const response = await fetch(form.action, { method: "POST", body }).catch(() => null);
  const page = response?.ok && (await parse(response));
  if (!page || preview !== previews) return;
  showTimes(page);
  const hints = one("#hints", page);
  hints?.remove();
  one("#hints", form)?.replaceChildren(...(hints?.childNodes ?? []));
  one("#commands", form)?.replaceChildren(...page.body.childNodes);
}

/** @type {(text: string) => boolean} */
function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

// --- Clicks and keys ---

let noticeTimer = 0;

/** @type {(text: string) => void} */
function notify(text) {
  one("#notice")?.replaceChildren(...(text ? [text] : []));
  clearTimeout(noticeTimer);
  if (text) noticeTimer = setTimeout(() => notify(""), 4000);
}

/**
 * Copies text. `navigator.clipboard` does not exist over plain HTTP.
 * @type {(text: string) => void}
 */
function copy(text) {
  document.oncopy = (event) => {
    event.clipboardData?.setData("text/plain", text);
    event.preventDefault();
  };
  if (!document.execCommand("copy")) navigator.clipboard?.writeText(text);
  document.oncopy = null;
  notify("Copied.");
}

/** @type {Record<string, (element: HTMLElement, href: string) => unknown>} */
const CLICKS = {
  "[data-copy]": (element) => copy(element.dataset.copy ?? ""),
  "time": (element) => getSelection()?.isCollapsed && copy(element.getAttribute("datetime") ?? ""),
  "a[data-dialog]": (_, href) => {
    closeMenus();
    return openForm(href);
  },
  "dialog [data-close]": () => dialog("dialog").close(),
  "a[data-swap]": (_, href) => {
    history.pushState(null, "", href);
    showLocation();
  },
  "[data-dismiss]": (element) => hideDismissed(document, element.parentElement?.dataset.key),
  "#continue": () => (isSearching ? (isSearching = false) : continueSearch()),
  "#clear-selection": () => {
    history.replaceState(null, "");
    showSelection();
  },
  "#show-keys": () => dialog("keys").showModal(),
  "#live": () => {
    isPaused = !isPaused;
    showLiveState();
  },
};

/** @type {(distance: number) => void} */
function moveInRows(distance) {
  const rows = all("main tbody tr:has(a)");
  const row = rows[Math.max(0, rows.findIndex((row) => row.contains(document.activeElement)) + distance)];
  if (row) one("a:not(.toggle)", row)?.focus();
}

/** @type {Record<string, () => void>} */
const KEYS = {
  "/": () => one("#search")?.focus(),
  "?": () => dialog("keys").showModal(),
  ".": () => one(".actions :is(a, button)")?.focus(),
  "j": () => moveInRows(1),
  "k": () => moveInRows(-1),
  "x": () => one("tr:focus-within [name=selected]")?.click(),
  "u": () => all(".ancestors a").at(-1)?.click(),
  "r": () => one("#live")?.click(),
  "y": () => copy(new URL(one("[data-share]")?.dataset.share ?? "", location.href).href),
};

function closeMenus() {
  one(".menu[open]:focus-within > summary")?.focus();
  all(".menu[open]").forEach((menu) => menu.removeAttribute("open"));
}

let previousKey = "";

document.addEventListener("keydown", (event) => {
  if (event.key === "Escape") closeMenus();
  const isTyping = one(`:is(${FIELDS}):focus, dialog[open], main.alone`) !== null;
  if (isTyping || event.ctrlKey || event.metaKey || event.altKey || stored("keys") === "off") return;
  const section = previousKey === "g" && all("[data-go]").find((link) => link.dataset.go === event.key);
  const action = section ? () => section.click() : KEYS[event.key];
  previousKey = event.key;
  if (!action) return;
  event.preventDefault();
  action();
});

document.addEventListener("click", (event) => {
  const target = /** @type {Element} */ (event.target);
  all(".menu[open]").forEach((menu) => menu.contains(target) || menu.removeAttribute("open"));
  if (event.ctrlKey || event.metaKey || event.shiftKey) return;
  for (const [selector, action] of Object.entries(CLICKS)) {
    const element = target.closest(selector);
    if (!(element instanceof HTMLElement)) continue;
    event.preventDefault();
    return void action(element, element.getAttribute("href") ?? "");
  }
});

document.addEventListener("submit", (event) => {
  const form = /** @type {HTMLFormElement} */ (event.target);
  if (form.matches("#action")) {
    // The hidden button takes the key Enter in a form that needs a click.
    if (!event.submitter?.hidden) sendForm(form, event.submitter);
  } else if (form.matches("[data-dialog]")) {
    openForm(`${form.action}?${valuesOf(form, event.submitter)}`);
  } else if (form.matches("#save-view")) {
    showViews((views) => views.set(form.querySelector("input")?.value ?? "", location.search));
    closeMenus();
  } else {
    return;
  }
  event.preventDefault();
});

document.addEventListener("input", (event) => {
  const field = /** @type {HTMLInputElement} */ (event.target);
  if (field.dataset.setting) {
    stored(field.dataset.setting, field.value);
    applySettings();
  }
  if (field.matches("[data-json]")) one("#not-json")?.toggleAttribute("hidden", !field.value || isJson(field.value));
  if (field.matches("#select-page")) selectRows(() => field.checked);
  // The history entry keeps the selected ids for "Back".
  if (field.form?.matches("#selection")) history.replaceState(valuesOf(field.form).getAll("selected"), "");
  if (field.form?.matches("#action")) previewCommands(field.form);
  showSelection();
});

// A link to a place in the same page also causes this event.
addEventListener("popstate", () => location.search === shownQuery || showLocation());

// After "Back", the browser can show the page as the user has left it: with a form that was already sent.
addEventListener("pageshow", (event) => {
  const form = event.persisted && one("#action[aria-busy]");
  if (!form) return;
  form.ariaBusy = null;
  dialog("dialog").close();
});

document.addEventListener("DOMContentLoaded", () => {
  const [main, url] = [one("#main"), new URL(location.href)];
  if (!main) return;
  if (url.searchParams.has("done")) {
    url.searchParams.delete("done");
    history.replaceState(null, "", url);
    notify(one("#notice")?.textContent ?? "");
  }
  for (const select of document.querySelectorAll("select")) {
    if (select.dataset.setting) select.value = stored(select.dataset.setting) || select.value;
  }
  showTimes(document);
  hideDismissed(document);
  showViews();
  // On a phone, the current tab can be beyond the edge. `scrollIntoView` would also move the page and the focus.
  const tab = one(".bar nav [aria-current]");
  tab?.parentElement?.scrollTo(tab.offsetLeft + (tab.offsetWidth - innerWidth) / 2, 0);
  shownQuery = location.search;
  if (history.state) selectRows((id) => history.state.includes(id));
  showSelection();
  continueSearch();
  keepLive(main);
});

applySettings();
