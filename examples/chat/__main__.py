"""The web handlers of the chat. They keep no state, and each request is safe to repeat."""

from flask.typing import ResponseReturnValue

from ..common import hub
from ..common.web import checked_id, create_app, serve, text_field, watch
from .agent import Chat, Draft

app = create_app(__name__)


@app.put("/chats/<chat>/messages/<message_id>")
def ask(chat: str, message_id: str) -> ResponseReturnValue:
    message = {"id": checked_id(message_id), "question": text_field("question")}
    return {"answer": hub.call(f"@chat@{checked_id(chat)}", "ask", message, key=message_id)}


@app.get("/chats/<chat>/messages")
def watch_messages(chat: str) -> ResponseReturnValue:
    return watch(f"/entities/@chat@{checked_id(chat)}", "stateValue")


@app.get("/chats/<chat>/draft")
def watch_draft(chat: str) -> ResponseReturnValue:
    return watch(f"/entities/@draft@{checked_id(chat)}", "stateValue")


worker = hub.create_worker()
worker.add_entity(Chat)
worker.add_entity(Draft)
serve(app, worker, default_port=8001)
