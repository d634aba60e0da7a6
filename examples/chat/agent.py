"""The durable part of the chat. One entity has the conversation, and another one has the unfinished answer."""

from contextlib import suppress

import requests
from durabletask.entities import DurableEntity, EntityInstanceId

from ..common import hub
from . import model


class Chat(DurableEntity):
    def ask(self, message: dict[str, str]) -> str:
        messages = self.get_state(list, [])
        draft = EntityInstanceId("draft", self.entity_context.entity_id.key)
        message["answer"] = ""
        for words in model.generate(messages, message["question"]):
            message["answer"] += words
            # Each signal has the whole text, so a lost one does no harm.
            with suppress(requests.RequestException):
                hub.send("POST", f"/entities/{draft}/signals/write", {"inputValue": message})
        self.set_state([*messages, message])
        self.signal_entity(draft, "delete")
        return message["answer"]


class Draft(DurableEntity):
    def write(self, message: dict[str, str]) -> None:
        self.set_state(message)
