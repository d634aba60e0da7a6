"""A stand-in for a language model. Replace it with the streaming call of a real one."""

import time
from collections.abc import Iterator


def generate(earlier_messages: list[dict[str, str]], question: str) -> Iterator[str]:
    """Yields the answer in pieces."""
    yield f"Question {len(earlier_messages) + 1} was: {question}"
    for word in "I only stand in for a model, and I write slowly. Reload the page, and I will continue.".split():
        time.sleep(0.2)
        yield f" {word}"
