"""Generates the programs of subscriptions.py. subscription_worker.py interprets them.

A program is a list of plans, one for each generation. A subscription takes one event, runs a plan, and continues as new. It repeats
its plans until the last event. A child runs each of its plans once.

A plan is a list of stages that run one after the other. The steps of one stage run at the same time:

    activity    an awaited activity
    mail        an activity that nobody awaits
    signal      a signal to the entity of the case
    call        a call of this entity
    child       a child. If it fails, its parent compensates it, and goes on
    timer       a timer
    lock        a critical section, which runs its own stages

No two steps have the same name. The *key* of a step consists of the id of its instance, the generation and the name, with dots between
them. The id of a child is its key.
"""

import itertools
import random
from collections.abc import Iterator
from typing import Any

Step = dict[str, Any]
Plan = list[list[Step]]

# The worker registers the activities s0 to s63.
NAMES = 64


class Generator:
    def __init__(self, chance: random.Random) -> None:
        self.random, self.numbers = chance, itertools.count()
        self.children_left = 3

    def step(self, kind: str, **fields: Any) -> Step:
        return {"kind": kind, "name": f"s{next(self.numbers)}", **fields}

    def activity(self) -> Step:
        return self.step("activity", seconds=self.random.choice([0, 0, 0.05, 0.3]), isFlaky=self.random.random() < 0.15)

    def child(self, depth: int) -> Step:
        return self.step("child", plans=self.plans(depth + 1))

    def parallel_step(self, depth: int) -> Step:
        kind = self.random.choice(["activity", "activity", "mail", "signal", "call", *["child"] * (3 - depth)])
        if kind == "child" and depth < 2 and self.children_left:
            self.children_left -= 1
            return self.child(depth)
        return self.step(kind) if kind in ("mail", "signal", "call") else self.activity()

    def stage(self, depth: int) -> list[Step]:
        kind = self.random.random()
        if kind < 0.07:
            return [self.step("lock", stages=[[self.step("call")], [self.activity()]])]
        if kind < 0.2:
            return [self.step("timer", seconds=self.random.choice([0.02, 0.4]))]
        return [self.parallel_step(depth) for _ in range(self.random.choice([1, 1, 2]))]

    def plans(self, depth: int = 0) -> list[Plan]:
        """The worker has enough names, because there are at most ten plans with six steps each, even after a plot has added a child."""
        return [[self.stage(depth) for _ in range(self.random.randint(1, 2))] for _ in range(self.random.choice([1, 1, 2]))]


def steps_of(plan: Plan) -> Iterator[Step]:
    """Yields the steps of one generation, without those of its children."""
    for step in itertools.chain(*plan):
        yield step
        yield from steps_of(step.get("stages", []))


def all_steps(plans: list[Plan]) -> Iterator[Step]:
    for plan in plans:
        for step in steps_of(plan):
            yield step
            yield from all_steps(step.get("plans", []))


def keyed_steps(instance: str, plans: list[Plan], generations: int) -> Iterator[tuple[str, Step]]:
    """Yields the key of each step of the first generations of an instance, and of all their descendants."""
    for generation in range(generations):
        for step in steps_of(plans[generation % len(plans)]):
            key = f"{instance}.{generation}.{step['name']}"
            yield key, step
            if step["kind"] == "child":
                yield from keyed_steps(key, step["plans"], len(step["plans"]))


def places(plans: list[Plan]) -> list[str]:
    """Returns the places of the code at which a bug can throw."""
    beside_steps = [f"{place}-{step['name']}" for step in all_steps(plans) for place in ("begun", "after")]
    return ["start", "event", "end", "compensation", "handler", *beside_steps]


def is_within(key: str, instances: set[str]) -> bool:
    """Whether an instance or a step is one of these instances, or belongs to one of them or to a descendant."""
    return any(key == it or key.startswith(f"{it}.") for it in instances)
