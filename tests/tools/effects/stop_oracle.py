"""Finds the harms in the journal of a case of the kind `stops`. It reads what the code and the services have seen, the acknowledged
requests, and their previews.

The operator acts only while the family is at rest, and a step that a worker may already have had is no harm. So a slow machine can hide
a harm, but cannot invent one. After a request whose outcome a kill has left open, nothing more is judged.
"""

import math
from itertools import pairwise

from race_journal import Answer, Attempt, Journal, Turn, Waiver
from race_oracle import Harm, Oracle
from stop_journal import HELD_ERROR, Command, Delivery, Doubt, Handover, Stop, StopRequest, Withdrawal, counted_turns

# With these commands, the operator asks for a new run, or for steps that have already run.
NEW_BEGINNINGS = ("start", "restart", "reset")
REPETITIONS = ("runsAgain", "startsAgain", "sentAgain", "repeats", "repeatsUnknown", "forgotten")


def is_within(instance, ancestor):
    return instance.startswith(ancestor)


def are_related(first, second):
    return is_within(first, second) or is_within(second, first)


class StopOracle(Oracle):
    def __init__(self, scene, hides_ends, has_kills):
        end = min((it.at for it in scene.journal.all(Doubt)), default=math.inf)
        self.is_in_doubt = end < math.inf
        certain = Journal()
        certain.entries = sorted(scene.journal.all(object, before=end), key=lambda it: it.at)
        super().__init__(scene, hides_ends, has_kills, certain)

    def judge(self):
        checks = [self.ignored_stops, self.retries_under_new_ids, self.payments_before_refunds, self.early_reactions]
        checks += [self.steps_after_refunds, self.lost_withdrawals, self.inherited_withdrawals, self.repeated_losers]
        checks += [self.repeated_successes, self.unnamed_repetitions, self.replay_errors]
        return [harm for check in checks for harm in check()]

    def commands(self, instance, after=0.0, before=math.inf):
        """Returns the commands that can affect this instance. The repair of a child can continue its parent."""
        return [it for it in self.journal.all(Command, after, before) if are_related(instance, it.target)]

    def has_new_beginning(self, instance, after=0.0, before=math.inf):
        return any(it.action in NEW_BEGINNINGS and is_within(instance, it.target) for it in self.commands(instance, after, before))

    # A stop is final.

    def lifts(self, command, stop):
        if not is_within(stop.instance, command.target):
            return False
        if command.action == "to_end":
            is_own_late_stop = stop.has_failed and stop.target == stop.instance != command.target
            return stop.action == "terminate" and not is_own_late_stop
        return command.action in NEW_BEGINNINGS

    def end_of(self, stop):
        return min((it.at for it in self.journal.all(Command, stop.at) if self.lifts(it, stop)), default=math.inf)

    def ignored_stops(self):
        for stop in self.journal.all(Stop):
            end = self.end_of(stop)
            turns = counted_turns(self.journal, stop.instance, stop.at, end)
            # After an earlier new beginning, the id may be wanted by another run of its parent.
            if self.has_new_beginning(stop.instance, before=stop.at):
                end = min([end, *(it.at for it in turns if it.is_first)])
            acts = [it for it in turns if it.at < end and it.requested and not it.end and it.execution != stop.execution]
            acts += [it for it in self.journal.all(Attempt, stop.at, end) if it.instance == stop.instance and self.is_new(it, stop)]
            if acts:
                yield Harm("a stopped instance goes on", f"{stop}, and then {acts[0]}")

    def is_new(self, attempt, stop):
        """Whether the server cannot have handed out this attempt before the stop."""
        earlier = self.journal.turns(stop.instance, before=stop.at)
        if attempt.execution not in {stop.execution, *(it.execution for it in earlier)}:
            return True
        if not any(attempt.request.token in it.requested for it in earlier):
            return True
        return self.sender(attempt) == "retry" and self.earliest_retry(attempt) > stop.at

    def retries_under_new_ids(self):
        """Only the failure can tell a retry policy of the stop, so the parent must not have had it yet."""
        for stop in self.journal.all(Stop):
            calls = [(it, token) for it in self.journal.all(Turn, before=stop.at) for token, key in it.children.items() if key == stop.instance]
            if self.program.basket != "policy" or not calls or self.has_new_beginning(stop.instance, before=stop.at):
                continue
            parent, token = calls[-1][0].instance, calls[-1][1]
            if stop.has_failed and not self.is_compensation_open(stop.instance, stop.at):
                continue
            for turn in self.journal.turns(parent, stop.at, self.end_of(stop)):
                if turn.children.get(token, stop.instance) != stop.instance and not turn.end:
                    yield Harm("a policy retries a stopped child under a new id", f"{stop}, and then {turn}")

    def may_be_stopped(self, instance):
        """A termination is over if its own target was reset to its end, with nothing but repairs between them."""
        entries = [it for it in self.journal.all((Command, StopRequest)) if it.action != "repair"]
        for request, following in pairwise([*entries, None]):
            if isinstance(request, StopRequest) and is_within(instance, request.target):
                is_taken_back = following and (following.action, following.target) == ("to_end", request.target)
                if request.action == "cancel" or not is_taken_back:
                    return True
        return self.is_in_doubt

    def must_complete(self):
        """Whether nothing but outages and a mistaken termination has happened to a program that wants all its steps."""
        is_plain = self.program.purchase == "sequence" and self.program.basket in ("", "fan_out") and not self.program.handler
        has_only_repairs = all(it.action in ("repair", "to_end") and it.target == self.root for it in self.journal.all(Command))
        has_only_mistakes = all(it.is_mistake and it.target == self.root for it in self.journal.all(StopRequest))
        return is_plain and has_only_repairs and has_only_mistakes and not self.is_in_doubt and not self.journal.all(Withdrawal)

    # A compensation comes first.

    def is_settled(self, handover, moment):
        is_waived = any(it.handler == handover.handler for it in self.journal.all(Waiver, handover.at, moment))
        return is_waived or any(it.end == "completed" for it in self.journal.turns(handover.handler, handover.at, moment))

    def is_compensation_open(self, instance, moment):
        handovers = [it for it in self.journal.all(Handover, before=moment) if it.instance == instance]
        return bool(handovers) and not self.is_settled(handovers[-1], moment)

    def payments_before_refunds(self):
        """A parent that begins anew while its old child still runs has rightly paid twice, whatever that child does later."""
        for answer in self.effects("pay"):
            new = answer.attempt
            requested_at = min(it.at for it in self.journal.all(Turn) if new.request.token in it.requested)
            for old in self.payments_in_effect(new.at):
                handovers = [it for it in self.journal.all(Handover, before=requested_at) if old.key in it.payments]
                if old.what == new.request.what and handovers and not self.may_be_strangers(handovers[0], new):
                    yield Harm("paid again before the refund", f"{old} is in effect at {new}")

    def may_be_strangers(self, handover, attempt):
        """Whether an operator has separated the compensated instance from its parent, or has run one of its siblings alone."""
        targets = [it.target for it in self.commands(attempt.instance, before=attempt.at) if not are_related(it.target, handover.instance)]
        return bool(targets) or self.has_new_beginning(handover.instance, before=handover.at)

    def early_reactions(self):
        """A preview has promised that a child starts over. If its handler then succeeds, the parent must not pay by cheque."""
        for command in self.journal.all(Command):
            later = self.journal.all((Command, Stop, Waiver), command.at) + [it for it in self.journal.all(Answer, command.at) if it.error]
            end = min((it.at for it in later), default=math.inf)
            if self.program.basket == "cheque" and "startsOverAfterUndoing" in command.treatments.values():
                for turn in self.journal.all(Turn, command.at, end):
                    if "subOrchestrationInstanceFailed" in turn.inputs and turn.requested:
                        yield Harm("a parent reacts to a failure that is being repaired", str(turn))

    def steps_after_refunds(self):
        for refund in self.effects("refund"):
            runs = {it.request.run for it in self.attempts if it.request.key == refund.attempt.request.undoes}
            for attempt in (it for it in self.journal.all(Attempt, refund.at) if it.request.run in runs):
                is_new = all(it.execution != attempt.execution for it in self.journal.turns(attempt.instance, before=refund.at))
                if is_new and not self.has_new_beginning(attempt.instance, before=attempt.at):
                    yield Harm("a refunded run goes on", str(attempt))

    # What has arrived is kept.

    def lost_withdrawals(self):
        """Some code must have seen the event before its id gets a further result."""
        for event in self.journal.all(Withdrawal):
            turns = counted_turns(self.journal, event.instance, event.at)
            blind = next((it for it in turns if "taskCompleted" in it.inputs and it.end != "terminated"), None)
            if not blind:
                continue
            witnesses = [it for it in [*turns, *self.journal.all(Handover)] if it.at <= blind.at]
            commands = self.commands(event.instance, before=blind.at)
            is_announced = any(it.at > event.at and effect == "dropped" for it in commands for effect, _ in it.steps)
            is_replaced = any(it.action in ("start", "restart") for it in commands)
            if not (any(event.id in it.events for it in witnesses) or is_announced or is_replaced):
                yield Harm("an event is lost", f"{event} is missing in {blind}")

    def inherited_withdrawals(self):
        for command in (it for it in self.journal.all(Command) if it.action in ("start", "restart")):
            old = {it.id for it in self.journal.all(Withdrawal, before=command.at)}
            for turn in self.journal.turns(command.target, command.at):
                if old & set(turn.events):
                    yield Harm("a new start has inherited an event", str(turn))

    def repetitions(self):
        """Yields each attempt that repeats one of an earlier execution, that earlier attempt, and the commands between them."""
        for attempt in (it for it in self.attempts if self.sender(it) == "repair" and not it.request.undoes):
            previous = self.predecessor(attempt)
            yield attempt, previous, self.commands(attempt.instance, previous.at, attempt.at)

    def repeated_successes(self):
        """A kill can lose a result."""
        for attempt, previous, commands in self.repetitions():
            answer = self.answers.get(previous)
            if self.has_kills or not answer or answer.error or any(it.action in NEW_BEGINNINGS for it in commands):
                continue
            deliveries = self.journal.all(Delivery, answer.at, commands[0].at if commands else attempt.at)
            if any((it.token, it.execution) == (previous.request.token, previous.execution) for it in deliveries):
                yield Harm("a step with a result runs again", str(attempt))

    # A step that may have lost.

    def repeated_losers(self):
        """With any other command, the operator decides what runs again.

        Code that begins a step although it already has the event would also do so without a repair.
        """
        for attempt, previous, commands in self.repetitions():
            earlier = counted_turns(self.journal, attempt.instance, before=previous.at)
            if any(it.events and attempt.request.token in it.requested and it.execution == previous.execution for it in earlier):
                continue
            turns = [it for it in counted_turns(self.journal, attempt.instance, before=attempt.at) if it.execution == attempt.execution]
            is_repaired = any(it.treatments.get(attempt.instance) == "continues" for it in commands)
            is_checked = is_repaired and all(it.action in ("repair", "to_end") for it in commands)
            if is_checked and turns and attempt.request.token in turns[0].given_up:
                yield Harm("a repair runs a step that was given up", str(attempt))

    # The promises of the previews.

    def unnamed_repetitions(self):
        """A reset to the end must also name the steps that a repair before it has removed."""
        for attempt, _, commands in self.repetitions():
            if any(it.action in NEW_BEGINNINGS for it in commands):
                continue
            if commands and commands[-1].action == "to_end" and commands[-1].target == attempt.instance:
                if all(it.action in ("repair", "to_end") for it in commands):
                    commands = commands[-1:]
            if not any(name == attempt.name and effect in REPETITIONS for it in commands for effect, name in it.steps):
                yield Harm("a preview omits a step that runs again", str(attempt))

    def replay_errors(self):
        return (it for it in super().replay_errors() if HELD_ERROR not in it.detail)
