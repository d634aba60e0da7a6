"""The chat, with a model that waits for a line on standard input before each piece of its answer."""

import runpy
import sys
from collections.abc import Iterator

from examples.chat import model
from examples.chat.model import generate


def generate_in_steps(earlier_messages: list[dict[str, str]], question: str) -> Iterator[str]:
    for words in generate(earlier_messages, question):
        sys.stdin.readline()
        yield words


model.generate = generate_in_steps
runpy.run_module("examples.chat", run_name="__main__", alter_sys=True)
