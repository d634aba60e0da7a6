"""Generates the orders of ledger_family.py. An order is a tree of parts, and each part is one instance.

An `insured` part has a handler that undoes, and an `uninsured` part has none. Like an order of ledger.py, a part has stages that run
one after the other. Its field `join` says what it does when a step of a stage fails:

- `first`: it fails at once, while the other steps still run;
- `all`: it awaits the other steps, and then fails with the first error;
- `count`: it awaits them too, and then fails with an error of its own, such as "2 of 3 failed".
"""

import itertools

PARTS = ("insured", "uninsured")
EFFECTS = ("reserve", "charge")
JOINS = ("first", "all", "count")


def steps_of(part):
    return [step for stage in part["stages"] for step in stage]


def children_of(part):
    return [it for it in steps_of(part) if it["kind"] in PARTS]


def tree_of(part):
    """Returns a part and its descendants."""
    return [part, *(it for child in children_of(part) for it in tree_of(child))]


def names_in(part, kinds):
    """Returns the names of those steps of a part and its descendants that have one of these kinds."""
    return [step["name"] for it in tree_of(part) for step in steps_of(it) if step["kind"] in kinds]


class Programs:
    def __init__(self, random):
        self.random, self.numbers = random, itertools.count()

    def step(self, kind):
        """An `inspect` fails while the faults last, and a `glitch` fails once. An `approval` waits for an event."""
        return {"kind": kind, "name": f"{kind}{next(self.numbers)}"}

    def part(self, kind, stages, join=None, **traits):
        return {**self.step(kind), "stages": stages, "join": join or self.random.choice(JOINS), **traits}

    def leaf(self, kind, *middle, **traits):
        """Takes money, runs the steps `middle`, and may then reserve a seat."""
        kinds = ["charge", *middle, *["reserve"] * self.random.randint(0, 1)]
        return self.part(kind, [[self.step(it)] for it in kinds], **traits)

    def fan_out(self, *children):
        """Returns a parent without a handler that awaits these children and a random one."""
        sibling = self.leaf(self.random.choice(PARTS), *self.random.choice([[], ["inspect"]]))
        return self.part("uninsured", [[*children, sibling]], self.random.choice(["all", "count"]))

    def random_order(self):
        order = self.random_parent(self.random.choice(["insured", "uninsured", "uninsured", "uninsured"]), depth=0)
        for child in children_of(order):
            child["isOptional"] = self.random.random() < 0.08
        return order

    def random_parent(self, kind, depth):
        chance, choice = self.random.random, self.random.choice
        fan_out = [self.random_child(depth + 1) for _ in range(self.random.randint(2, 3) - depth)]
        if chance() < 0.25:
            fan_out.append(self.step(choice(["charge", "approval", "timer"])))
        before = [[self.step(choice(EFFECTS))]] if chance() < 0.4 else []
        after = [[self.step(choice(["reserve", "inspect"]))]] if chance() < 0.4 else []
        return self.part(kind, [*before, fan_out, *after])

    def random_child(self, depth):
        chance, kind = self.random.random, self.random.choice(PARTS)
        if depth == 1 and chance() < 0.3:
            child = self.random_parent(kind, depth)
        else:
            child = self.leaf(kind, *self.random.choice([[], ["approval"], ["glitch"], ["glitch", "inspect"], *[["inspect"]] * 4]))
            if chance() < 0.2:
                # This child can fail before its handler has anything to undo.
                self.random.shuffle(child["stages"])
            elif kind == "uninsured" and chance() < 0.1:
                child["compensates"] = True
        # Without a handler, each attempt of a retry policy would rightly pay again.
        child["isRetried"] = kind == "insured" and chance() < 0.3
        return child
