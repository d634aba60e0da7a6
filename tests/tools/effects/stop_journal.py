"""The entries that the kind `stops` adds to the journal of race_journal.py."""

from dataclasses import dataclass, field

from race_journal import Entry, Turn

# The server discards a turn that ends with this error, and holds its instance.
HELD_ERROR = "KeyError"


@dataclass(eq=False)
class Handover(Entry):
    """A compensation handler has got its input: the keys of the payments, and the ids of the events."""

    instance: str
    handler: str
    payments: list
    events: list


@dataclass(eq=False)
class Delivery(Entry):
    """The server has acknowledged the outcome of an activity."""

    token: str
    execution: str = field(repr=False)


@dataclass(eq=False)
class Withdrawal(Entry):
    """The server has acknowledged this event for an instance that has not completed."""

    instance: str
    id: str


@dataclass(eq=False)
class StopRequest(Entry):
    """`action` is `cancel` or `terminate`. The server may refuse it. The operator will try to take a mistake back."""

    action: str
    target: str
    options: dict
    is_mistake: bool


@dataclass(eq=False)
class Stop(Entry):
    """An acknowledged request for `target` has reached `instance`."""

    action: str
    target: str
    instance: str
    has_failed: bool
    execution: str = field(repr=False)


@dataclass(eq=False)
class Command(Entry):
    """An accepted `start`, `restart`, `rewind`, `reset`, `to_end`, `complete` or `repair`. `at` is from before the request."""

    action: str
    target: str
    options: dict
    # What its preview has said: pairs of an effect and a name, and the treatment of each instance.
    steps: list
    treatments: dict


@dataclass(eq=False)
class Doubt(Entry):
    """A kill has left it open what a request has done."""


def counted_turns(journal, instance, after=0.0, before=float("inf")):
    """Returns the turns that the server has not discarded for a hold."""
    return [it for it in journal.turns(instance, after, before) if not it.end.endswith(HELD_ERROR)]


def current_children(journal, parent):
    """Returns the last child of each call of the parent's current run, by the token of the call."""
    turns = [it for it in journal.all(Turn) if it.instance == parent and it.run]
    return {token: child for it in turns if it.run == turns[-1].run for token, child in it.children.items()}
