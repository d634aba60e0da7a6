// The browser code that both pages use.

/**
 * Returns the element with this id.
 * @template {HTMLElement} T
 * @param {string} id
 * @param {new () => T} type
 * @returns {T}
 */
export function element(id, type) {
  const found = document.getElementById(id);
  if (!(found instanceof type)) throw new Error(`the page has no ${type.name} with the id ${id}`);
  return found;
}

/** Returns the id of the order or the chat. The address keeps it for a reload. */
export function pageId() {
  const id = new URLSearchParams(location.search).get("id") ?? crypto.randomUUID();
  history.replaceState(null, "", `?${new URLSearchParams({ id })}`);
  return id;
}

/**
 * Sends a request, and repeats it after a broken connection or the status 503.
 * @param {string} path
 * @param {RequestInit} options
 */
async function request(path, options) {
  const notice = element("notice", HTMLElement);
  for (;;) {
    const response = await fetch(path, { cache: "no-store", ...options }).catch(() => null);
    const text = await response?.text().catch(() => undefined);
    if (!response || text === undefined || response.status === 503) {
      notice.textContent = "Waiting for the server…";
      await new Promise((resolve) => setTimeout(resolve, 1000));
      notice.textContent = "";
    } else if (response.status >= 400) {
      notice.textContent = `The request has failed with the status ${response.status}.`;
      throw new Error(text);
    } else {
      return { status: response.status, tag: response.headers.get("ETag"), text };
    }
  }
}

/**
 * @param {string} method
 * @param {string} path
 * @param {object} [body]
 */
export async function send(method, path, body) {
  await request(path, { method, headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) });
}

/**
 * Calls `show` with the current value, and again after each change. The value is null while it does not exist.
 * @template T
 * @param {string} path
 * @param {(value: T | null) => void} show
 */
export async function follow(path, show) {
  const headers = new Headers();
  for (;;) {
    const { status, tag, text } = await request(path, { headers });
    if (tag) headers.set("If-None-Match", tag);
    if (status !== 304) show(JSON.parse(text));
  }
}
