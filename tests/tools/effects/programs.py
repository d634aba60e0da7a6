"""Generates random programs. The workers interpret them.

A program is a list of statements. Each activity, child and entity operation has a name that no other step of the program has,
so a line of a worker or of a preview identifies one step. Only the signals of `Generator.rounds` share an `operation`, which
previews show instead of their names.

    all         begins all calls, and waits for them
    fallback    begins the second call if the first one fails
    compensate  like fallback, but then passes the first error on
    reword      answers the failure of its call with an error of its own
    deadline    waits for its call or for a timer
    race        waits for the first of two activities
    timer       waits for a timer
    event       waits for an event of the operator, and then runs its call
    quote       waits for a child and for the event in which this child sends its result, and passes both to an activity
    signal      signals an entity
    lock        runs its calls in a critical section
    continue    continues as new with the remaining statements
"""

import itertools

# The workers register the activities s0 to s63, and orchestrators with the same names.
NAMES = 64


class Generator:
    def __init__(self, random, prefix, has_races):
        self.random, self.prefix, self.numbers = random, prefix, itertools.count()
        self.used, self.has_races = 0, has_races

    def name(self):
        self.used += 1
        return f"s{next(self.numbers)}"

    def activity(self):
        choice = self.random.choice
        return {
            "kind": "activity",
            "name": self.name(),
            "attempts": choice([1, 1, 2, 3]),
            "pause": choice([10, 50, 200, 1000]),
            "time": choice([0, 0, 0, 30, 30, 200, 200, 1200]),
        }

    def entity_call(self):
        return {"kind": "entity", "name": self.name(), "attempts": 1, "time": self.random.choice([0, 0, 300])}

    def child(self, depth, is_retried, attempts):
        name = self.name()
        return {
            "kind": "child",
            "name": name,
            "attempts": attempts,
            "pause": 50,
            # Without an id, the SDK chooses one.
            "id": self.random.choice([None, f"{self.prefix}-{name}"]),
            "statements": self.statements(depth + 1, is_retried or attempts > 1),
        }

    def call(self, depth, is_retried):
        kind = self.random.random()
        if kind < 0.45 and depth < 2 and self.used < NAMES // 3:
            return self.child(depth, is_retried, self.random.choice([1, 1, 1, 2]))
        return self.entity_call() if kind > 0.85 else self.activity()

    def statement(self, depth, is_retried):
        kinds = ["all"] * 6 + ["fallback", "compensate", "reword", "deadline", "timer", "signal", "signal", "lock", "continue"]
        # A further attempt of a parent could get the event of an earlier attempt's child.
        kinds += ["event"] * 4 * (depth == 0) + ["quote"] * 3 * (not is_retried)
        kinds += ["race", "deadline"] * 3 * self.has_races
        kind = self.random.choice(kinds)
        statement = {"kind": kind, "calls": [], "time": self.random.choice([20, 300, 1500])}
        if kind == "all":
            statement["calls"] = [self.call(depth, is_retried) for _ in range(self.random.choice([1, 1, 2, 3]))]
        elif kind in ("fallback", "compensate"):
            statement["calls"] = [self.call(depth, is_retried), self.activity()]
        elif kind in ("reword", "deadline", "event"):
            statement["calls"] = [self.call(depth, is_retried) if kind != "event" else self.activity()]
        elif kind == "race":
            statement["calls"] = [{**self.activity(), "attempts": 1} for _ in range(2)]
        elif kind == "quote":
            body = [{"kind": "all", "calls": [self.activity()]}]
            child = {"kind": "child", "name": self.name(), "attempts": 1, "pause": 50, "id": None, "statements": body}
            statement["calls"] = [child, self.activity()]
        elif kind == "signal":
            statement["calls"] = [self.entity_call()]
        elif kind == "lock":
            statement["calls"] = [self.entity_call(), self.activity()]
        return statement

    def rounds(self):
        """The generations of an eternal orchestration. All their signals have one operation, and some of them never wait."""
        operation, numbers = self.name(), itertools.count()

        def signals():
            for _ in range(self.random.choice([0, 1, 1, 2])):
                call = {"kind": "entity", "name": f"{operation}.{next(numbers)}", "operation": operation, "attempts": 1, "time": 0}
                yield {"kind": "signal", "calls": [call]}

        yield {"kind": "continue", "calls": []}
        for _ in range(self.random.randint(1, 3)):
            yield from signals()
            if self.random.random() < 0.6:
                yield {"kind": "all", "calls": [self.activity()]}
            yield from signals()
            yield {"kind": "continue", "calls": []}

    def statements(self, depth, is_retried):
        count = self.random.randint(2, 5) if depth == 0 else self.random.randint(1, 3)
        statements = [{"kind": "all", "calls": [self.activity()]}] if self.random.random() < 0.3 else []
        while len(statements) < count and self.used < NAMES // 2:
            statements.append(self.statement(depth, is_retried))
            # The server cannot see this race, so only the end of the generation ends the retries of its loser.
            if statements[-1]["kind"] == "race" and self.random.random() < 0.5:
                statements.append({"kind": "continue", "calls": []})
        if self.random.random() < (0.35 if depth == 0 else 0.1):
            position = self.random.randint(0, len(statements))
            statements[position:position] = self.rounds()
        # Every history gets a step, so that a reset to step 0 is always possible.
        return [*statements, {"kind": "all", "calls": [self.activity()]}]


def generate(random, prefix, has_races):
    return Generator(random, prefix, has_races).statements(0, False)


def walk(statements, ancestors=()):
    """Yields each call, with the children that contain it."""
    for statement in statements:
        for call in statement["calls"]:
            yield call, ancestors
            yield from walk(call.get("statements", []), (*ancestors, call))


def required(statements):
    """Yields the names of the activities and entity operations without which the program cannot complete."""
    for statement in statements:
        count = {"fallback": 0, "deadline": 0, "race": 0, "compensate": 1}.get(statement["kind"])
        for call in statement["calls"][:count]:
            yield from required(call["statements"]) if call["kind"] == "child" else [call["name"]]


def racers(statements):
    """Yields the names of the activities that can lose a race."""
    for statement in statements:
        for call in statement["calls"]:
            if statement["kind"] in ("deadline", "race") and call["kind"] == "activity":
                yield call["name"]
            yield from racers(call.get("statements", []))


def show(statements, indent="  "):
    for statement in statements:
        calls = ", ".join(f"{it['kind']} {it['name']} x{it['attempts']}" for it in statement["calls"])
        yield f"{indent}{statement['kind']} {calls}"
        for child in (it for it in statement["calls"] if it["kind"] == "child"):
            yield f"{indent}  {child['name']}:"
            yield from show(child["statements"], indent + "    ")
