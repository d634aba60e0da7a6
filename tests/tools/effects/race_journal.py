"""The record of one case: what the code has done, what the services have seen, and what the server has told the operator."""

import time
from dataclasses import dataclass, field


@dataclass(eq=False)
class Entry:
    at: float = field(default_factory=time.time, kw_only=True, repr=False)


@dataclass(eq=False)
class Turn(Entry):
    """One run of an orchestrator's code. A call is named by its token, and a run lasts from a first turn to the next first turn."""

    instance: str
    execution: str = field(repr=False)
    is_first: bool
    # The kinds of the new events.
    inputs: list
    # The ids of all external events in the history, and the messages of the new failures of activities.
    events: list
    failures: list
    run: str = ""
    requested: list = field(default_factory=list)
    # For each call that the code has given up in this turn or earlier: against what it has lost.
    given_up: dict = field(default_factory=dict)
    # The instance id of each requested child, by its token.
    children: dict = field(default_factory=dict, repr=False)
    timers_due: list = field(default_factory=list, repr=False)
    custom_status: str = ""
    # The end that the worker has reported: `completed`, `continued_as_new`, `terminated`, or the type of the error.
    end: str = ""
    output: str = ""

    @property
    def has_timer(self):
        return "timerFired" in self.inputs


@dataclass(frozen=True)
class Request:
    """The input of an activity or a child. `what` tells the steps of a program apart, and `key` is the idempotency key."""

    what: str
    run: str
    key: str
    # The token of the call that has started this instance.
    under: str = ""
    # For a refund: the key of the payment.
    undoes: str = ""
    is_insured: bool = False
    has_policy: bool = False

    @property
    def token(self):
        return f"{self.run}/{self.what}"

    def __repr__(self):
        return f"{self.token}#{self.key}"


@dataclass(eq=False)
class Attempt(Entry):
    """An activity has arrived at the worker."""

    instance: str
    execution: str = field(repr=False)
    name: str
    request: Request

    @property
    def service(self):
        return self.name.rpartition("_")[2]


@dataclass(eq=False)
class Answer(Entry):
    """`error` is empty, `down`, or `refused`. The server's rule for retries excepts only the last one."""

    attempt: Attempt
    error: str
    has_effect: bool


@dataclass(eq=False)
class Rest(Entry):
    """The server has nothing to do. For each running instance, `next_attempts` has the time before which it hands out no retry."""

    next_attempts: dict = field(repr=False)


@dataclass(eq=False)
class Resend(Entry):
    pass


@dataclass(eq=False)
class SlowTurn(Entry):
    pass


@dataclass(eq=False)
class Event(Entry):
    name: str
    id: str


@dataclass(eq=False)
class Cancellation(Entry):
    instance: str
    action: str


@dataclass(eq=False)
class Waiver(Entry):
    """`at` is from before the request, because a parent can go on before the answer arrives."""

    handler: str
    keys: list
    is_refunded_by_hand: bool
    acknowledged: float = field(default_factory=time.time, repr=False)


@dataclass(eq=False)
class Intervention(Entry):
    """Any other request after which no repair has to complete the program."""

    action: str
    instance: str = ""


@dataclass(eq=False)
class Note(Entry):
    """A line that only the reader of a failed case needs."""

    action: str
    detail: str = ""


@dataclass(eq=False)
class Repair(Entry):
    """One pass. `reports` has its preview and its answer. `at` is from before the request."""

    target: str
    options: dict
    reports: list

    def groups(self):
        return [group for report in self.reports for group in report["groups"]]

    def listed(self, treatments=None):
        groups = [it for it in self.groups() if treatments is None or it["treatment"] in treatments]
        return {instance for group in groups for instance in group["instanceIds"]}

    def steps(self, *effects):
        return {it["name"] for report in self.reports for it in report.get("steps", []) if it["effect"] in effects}

    def repeats(self):
        return " ".join(sentence for report in self.reports for sentence in report["repeats"])

    def __repr__(self):
        preview = self.reports[0]
        groups = [(it["reason"] or it["treatment"], it["instanceIds"]) for it in preview["groups"]]
        steps = [(it["effect"], it["name"]) for it in preview.get("steps", [])]
        return f"Repair({self.target}, {self.options}, {groups}, steps={steps}, repeats={preview['repeats']})"


class Journal:
    def __init__(self):
        self.entries = []

    def add(self, entry):
        self.entries.append(entry)
        return entry

    def all(self, kind, after=0.0, before=float("inf")):
        return [it for it in self.entries if isinstance(it, kind) and after < it.at < before]

    def turns(self, instance, after=0.0, before=float("inf")):
        return [it for it in self.all(Turn, after, before) if it.instance == instance]

    def lines(self):
        entries = sorted(self.entries, key=lambda it: it.at)
        return [f"{it.at - entries[0].at:7.3f} {it}" for it in entries if not isinstance(it, Rest)]
