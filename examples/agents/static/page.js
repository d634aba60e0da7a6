// The page of one instance of the tool loop.

import { element, follow, pageId, send } from "../../common/static/client.js";

/** @typedef {{ text: string, approval?: string }} Progress */

const path = `/runs/${encodeURIComponent(pageId())}`;
const form = element("form", HTMLFormElement);
const approve = element("approve", HTMLButtonElement);
const reject = element("reject", HTMLButtonElement);
const stop = element("stop", HTMLButtonElement);
/** @type {string | null} */
let status = null;
/** @type {Progress | null} */
let progress = null;

function render() {
  const isOpen = status !== null && !["completed", "failed", "terminated"].includes(status);
  form.hidden = status !== null;
  stop.hidden = !isOpen;
  approve.hidden = reject.hidden = !isOpen || !progress?.approval;
  element("status", HTMLElement).textContent = status && `Status: ${status}`;
  Object.assign(element("progress", HTMLElement), { hidden: !progress, textContent: progress?.text });
}

/** @param {string | 404 | null} value The number comes from the error for an instance that has not started. */
function showStatus(value) {
  status = typeof value === "string" ? value.toLowerCase() : null;
  render();
}

/** @param {Progress | null} value */
function showProgress(value) {
  progress = value;
  render();
}

/** @param {boolean} approved */
function decide(approved) {
  send("PUT", `${path}/approvals/${progress?.approval}`, { approved });
}

form.addEventListener("submit", (event) => {
  event.preventDefault();
  send("PUT", path, { question: element("question", HTMLInputElement).value });
});
approve.addEventListener("click", () => decide(true));
reject.addEventListener("click", () => decide(false));
stop.addEventListener("click", () => send("DELETE", path));
follow(`${path}/status`, showStatus);
follow(`${path}/progress`, showProgress);
