// The page of one conversation.

import { element, follow, pageId, send } from "../../common/static/client.js";

/** @typedef {{ id: string, question: string, answer: string }} Message */

const path = `/chats/${encodeURIComponent(pageId())}`;
const form = element("form", HTMLFormElement);
const input = element("question", HTMLInputElement);
/** @type {Message[]} */
let finished = [];
/** @type {Map<string, Message>} */
const drafts = new Map();

/**
 * @param {string} className
 * @param {string} textContent
 */
function paragraph(className, textContent) {
  return Object.assign(document.createElement("p"), { className, textContent });
}

function render() {
  for (const message of finished) drafts.delete(message.id);
  const list = element("messages", HTMLElement);
  list.replaceChildren();
  for (const message of [...finished, ...drafts.values()]) {
    const answer = paragraph("answer", message.answer);
    answer.ariaBusy = String(drafts.has(message.id));
    list.append(paragraph("question", message.question), answer);
  }
}

/** @param {Message[] | null} messages */
function showMessages(messages) {
  finished = messages ?? [];
  render();
}

/** @param {Message | null} draft */
function showDraft(draft) {
  if (draft) drafts.set(draft.id, draft);
  render();
}

form.addEventListener("submit", (event) => {
  event.preventDefault();
  const id = crypto.randomUUID();
  const question = input.value;
  showDraft({ id, question, answer: "" });
  send("PUT", `${path}/messages/${id}`, { question });
  form.reset();
  form.scrollIntoView();
});
follow(`${path}/messages`, showMessages);
follow(`${path}/draft`, showDraft);
