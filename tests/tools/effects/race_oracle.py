"""Finds the harms in the journal of a case. It knows no rule by which the server retries or repairs.

An attempt that was on its way when the code gave up is no harm. So the oracle blames an attempt only if the journal proves that the
server began it later. A slow machine can hide a harm, but cannot invent one.
"""

import json
import math
import re
from dataclasses import dataclass

import race_exemptions as exemptions
from race_journal import Answer, Attempt, Cancellation, Event, Intervention, Repair, Resend, Rest, SlowTurn, Turn, Waiver
from race_programs import DONE

GOOD_ENDS = ("", "completed", "continued_as_new", "terminated")
PROGRAM_ERRORS = ("TaskFailedError", "RuntimeError")


@dataclass
class Harm:
    name: str
    detail: str
    is_exempt: bool = False


def mentions(text, name):
    return re.search(rf"\b{name}\b", text) is not None


class Oracle:
    def __init__(self, scene, hides_ends, has_kills, journal=None):
        self.journal, self.program, self.root = journal or scene.journal, scene.program, scene.root
        self.hides_ends, self.has_kills = hides_ends, has_kills
        self.attempts = self.journal.all(Attempt)
        self.answers = {it.attempt: it for it in self.journal.all(Answer)}

    def judge(self, protected_payments):
        """`protected_payments` are those that an unfinished handler still knows. None means that the case has not reached its end."""
        checks = [self.given_up_steps, self.cancelled_steps, self.double_payments, self.double_refunds, self.wrong_results]
        checks += [self.unnamed_repetitions, self.unnamed_events, self.unlisted_children, self.lost_events]
        checks += [self.lost_retries, self.replay_errors]
        harms = [harm for check in checks for harm in check()]
        return harms if protected_payments is None else [*harms, *self.lost_compensations(protected_payments)]

    # Who has begun an attempt, and when.

    def predecessor(self, attempt):
        earlier = [it for it in self.attempts if it.at < attempt.at and it.request.token == attempt.request.token]
        return earlier[-1] if earlier else None

    def sender(self, attempt):
        """Returns `code`, `repair`, `retry`, or `copy` for an attempt that the server has delivered twice."""
        previous = self.predecessor(attempt)
        if not previous:
            return "code"
        if attempt.request.has_policy and any(it.has_timer for it in self.journal.turns(attempt.instance, previous.at, attempt.at)):
            return "code"
        if previous.execution != attempt.execution:
            return "repair"
        answer = self.answers.get(previous)
        return "retry" if answer and answer.error and answer.at < attempt.at else "copy"

    def earliest_retry(self, attempt):
        """Returns a time before which the server cannot have handed out this retry."""
        failed_at = self.answers[self.predecessor(attempt)].at
        rests = [it for it in self.journal.all(Rest, failed_at, attempt.at) if attempt.instance in it.next_attempts]
        if not rests:
            # A kill can lose the failure, and this is then a copy of the earlier attempt.
            return -math.inf if self.has_kills else failed_at
        resends = [it.at for it in self.journal.all(Resend, rests[-1].at)]
        return max(rests[-1].at, min([rests[-1].next_attempts[attempt.instance], *resends]))

    def repairs_before(self, attempt):
        return self.journal.all(Repair, self.predecessor(attempt).at, attempt.at)

    def time_of_storage(self, turn):
        return min((it.at for it in self.journal.all(Rest, turn.at)), default=math.inf)

    # Attempts that nobody wants.

    def loss_of(self, attempt):
        """Returns the first turn that has given up this step or its instance, and the token that it has given up."""
        tokens = attempt.request.token, attempt.request.under
        return next(((it, token) for it in self.journal.all(Turn, before=attempt.at) for token in tokens if token in it.given_up), (None, None))

    def given_up_steps(self):
        repaired_losers = set()
        for attempt in self.attempts:
            turn, token = self.loss_of(attempt)
            sender = self.sender(attempt)
            if turn and sender == "repair" and self.has_repair_seen(turn, attempt):
                repaired_losers.add(attempt.request.token)
                is_exempt = exemptions.may_repair_run_loser(self.program, self.hides_ends)
                yield Harm("a repair runs a step that was given up", str(attempt), is_exempt)
            elif turn and sender == "retry" and attempt.request.token not in repaired_losers:
                if (began := self.earliest_retry(attempt)) >= self.time_of_storage(turn):
                    cause = self.cause_of_loss(attempt, turn, token, began)
                    yield Harm(f"a retry runs a step that was given up: {cause}", str(attempt), cause in exemptions.RETRIED_LOSERS)

    def has_repair_seen(self, turn, attempt):
        """Whether the loss came before the repair, or in the repair's own turn."""
        repairs = self.repairs_before(attempt)
        return bool(repairs) and not self.journal.turns(turn.instance, repairs[-1].at, turn.at)

    def cause_of_loss(self, attempt, turn, token, began):
        if token != attempt.request.token:
            return "lost child"
        if any(token in it.requested and token in it.given_up for it in self.journal.all(Turn)):
            return "late race"
        if not self.hides_ends and not self.has_acted_since(turn, began):
            return "silent"
        if turn.given_up[token] == "event" and not any(map(self.answers_event, self.stored_turns(turn, began))):
            return "unanswered event"
        return turn.given_up[token]

    def stored_turns(self, first, end):
        return [it for it in self.journal.turns(first.instance) if it.at >= first.at and self.time_of_storage(it) <= end]

    def has_acted(self, turn):
        earlier = self.journal.turns(turn.instance, before=turn.at)
        old_status = earlier[-1].custom_status if earlier else ""
        return turn.requested or turn.timers_due or turn.end or turn.custom_status != old_status

    def has_acted_since(self, first, end):
        return any(map(self.has_acted, self.stored_turns(first, end)))

    def answers_event(self, turn):
        return "eventRaised" in turn.inputs and self.has_acted(turn)

    def cancelled_steps(self):
        for cancellation in self.journal.all(Cancellation):
            for attempt in self.journal.all(Attempt, cancellation.at):
                if self.is_repaired_despite(cancellation, attempt):
                    yield Harm("a repair runs a cancelled instance", str(attempt))
                elif self.is_retried_despite(cancellation, attempt):
                    yield Harm("a retry runs a cancelled instance", str(attempt))

    def is_repaired_despite(self, cancellation, attempt):
        """A parent or a client may use the id of a cancelled instance again, and a repair may continue that new run."""
        if attempt.request.undoes or not attempt.instance.startswith(cancellation.instance):
            return False
        for repair in self.journal.all(Repair, cancellation.at, attempt.at):
            has_new_run = any(it.is_first for it in self.journal.turns(cancellation.instance, cancellation.at, repair.at))
            if not has_new_run and attempt.instance in repair.listed(["continues", "startsOver"]):
                return True
        return False

    def is_retried_despite(self, cancellation, attempt):
        is_same_run = any(it.run == attempt.request.run for it in self.journal.turns(cancellation.instance, before=cancellation.at))
        return is_same_run and self.sender(attempt) == "retry" and self.earliest_retry(attempt) > cancellation.at

    # The money. A service ignores a key that it knows, and a payment whose refund has come first.

    def effects(self, service, before=math.inf):
        """Returns the first answer with an effect for each key."""
        answers = [it for it in self.journal.all(Answer, before=before) if it.has_effect and it.attempt.service == service]
        return list({it.attempt.request.key: it for it in reversed(answers)}.values())[::-1]

    def payments_in_effect(self, before=math.inf):
        refunded = {it.attempt.request.undoes for it in self.effects("refund", before)}
        refunded.update(key for it in self.journal.all(Waiver, before=before) if it.is_refunded_by_hand for key in it.keys)
        return [it.attempt.request for it in self.effects("pay", before) if it.attempt.request.key not in refunded]

    def waived_payments(self, before=math.inf):
        return {key for it in self.journal.all(Waiver, before=before) for key in it.keys}

    def double_payments(self):
        for answer in self.effects("pay"):
            payment = answer.attempt.request
            others = {it.key for it in self.payments_in_effect(answer.at) if it.what == payment.what}
            is_blocked = any(it.attempt.request.undoes == payment.key for it in self.effects("refund", answer.at))
            if others and not is_blocked:
                is_exempt = self.program.name in exemptions.HANDWRITTEN_RETRIES and others <= self.waived_payments(answer.at)
                yield Harm("paid twice", str(answer.attempt), is_exempt)

    def double_refunds(self):
        paid = {it.attempt.request.key for it in self.effects("pay")}
        for answer in (it for it in self.effects("refund") if it.attempt.request.undoes in paid):
            payment = answer.attempt.request.undoes
            if any(it.attempt.request.undoes == payment for it in self.effects("refund", answer.at)):
                is_requested = any(it.options.get("startOver") for it in self.journal.all(Repair, before=answer.attempt.at))
                is_exempt = is_requested and self.program.handler == exemptions.HANDLER_THAT_REPEATS_REFUNDS
                yield Harm("refunded twice", str(answer.attempt), is_exempt)
        for waiver in self.journal.all(Waiver):
            for attempt in self.journal.all(Attempt, waiver.acknowledged):
                if attempt.request.undoes in waiver.keys and self.has_begun_after(attempt, waiver.acknowledged):
                    yield Harm("a refund follows its waiver", str(attempt))

    def has_begun_after(self, attempt, moment):
        match self.sender(attempt):
            case "retry":
                return self.earliest_retry(attempt) > moment
            case "repair":
                return any(it.at > moment for it in self.repairs_before(attempt))
            case "code":
                return not any(attempt.request.token in it.requested for it in self.journal.all(Turn, before=moment))
        return False

    def lost_compensations(self, protected_payments):
        completed_runs = {it.run for it in self.journal.all(Turn) if it.end == "completed"}
        for payment in self.payments_in_effect():
            if payment.is_insured and payment.run not in completed_runs and payment.key not in protected_payments | self.waived_payments():
                yield Harm("a compensation is lost", f"no handler is left for {payment}")

    def wrong_results(self):
        outputs = {json.loads(it.output) for it in self.journal.turns(self.root) if it.end == "completed"}
        if DONE in outputs:
            booked = [it.attempt.request for it in self.effects("book")]
            if missing := set(self.program.payments) - {it.what for it in [*self.payments_in_effect(), *booked]}:
                yield Harm("shipped, but refunded or never paid", str(sorted(missing)))
        if "drained" in outputs:
            if lost := {it.id for it in self.journal.all(Event)} - {it.request.what for it in self.attempts}:
                yield Harm("an order is lost", str(sorted(lost)))

    # The promises of the previews.

    def unnamed_repetitions(self):
        for attempt in self.attempts:
            sender = self.sender(attempt)
            if sender == "repair" and not self.is_repetition_named(attempt):
                yield Harm("a preview omits a step that runs again", str(attempt))
            elif sender == "code" and not self.is_new_start_named(attempt):
                yield Harm("a preview omits a step that starts over", str(attempt))

    def has_clearly_failed(self, attempt, moment):
        """The failure of a retry says nothing about the attempts before it. After a kill, a copy can look like a retry."""
        answer = self.answers.get(attempt)
        return answer and answer.error and answer.at < moment and (self.has_kills or self.sender(attempt) != "retry")

    def is_repetition_named(self, attempt):
        repairs = self.repairs_before(attempt)
        if repairs and self.has_clearly_failed(self.predecessor(attempt), repairs[-1].at):
            return any(attempt.name in it.steps("repeats", "repeatsUnknown", "sentAgain") for it in repairs)
        return any(attempt.name in it.steps("repeatsUnknown", "sentAgain") and mentions(it.repeats(), attempt.name) for it in repairs)

    def is_new_start_named(self, attempt):
        """A step that may have taken effect in the run before needs a sentence, if a repair has begun the new run."""
        request = attempt.request
        old_turns = [it for it in self.journal.turns(attempt.instance, before=attempt.at) if it.run != request.run]
        earlier = [it for it in self.attempts if old_turns and it.request.token == f"{old_turns[-1].run}/{request.what}"]
        if not earlier or self.has_clearly_failed(earlier[-1], attempt.at):
            return True
        # A handler counts for its instance, and its id begins with that of the instance.
        treatment = "handlerRunsAgain" if request.undoes else "startsOver"
        repairs = self.journal.all(Repair, old_turns[-1].at, attempt.at)
        repairs = [it for it in repairs if attempt.instance.startswith(tuple(it.listed([treatment])))]
        return not repairs or any(mentions(it.repeats(), attempt.name) for it in repairs)

    def unnamed_events(self):
        for event in self.journal.all(Event):
            earlier, later = self.journal.turns(self.root, before=event.at), self.journal.turns(self.root, event.at)
            is_kept = earlier[-1].end not in GOOD_ENDS and self.time_of_storage(earlier[-1]) < event.at
            repairs = self.journal.all(Repair, event.at, later[0].at) if is_kept and later and event.id in later[0].events else []
            if repairs and not any(event.name in it.steps("arrives") for it in repairs):
                yield Harm("a preview omits a kept event", str(event))

    def unlisted_children(self):
        for repair in (it for it in self.journal.all(Repair) if it.target == self.root):
            if any(it.action == "purge" for it in self.journal.all(Intervention, before=repair.at)):
                return
            for child in self.failed_children(repair.at) - repair.listed():
                yield Harm("a preview omits a failed child", child)

    def failed_children(self, moment):
        """Returns the failed children of the root's current run. Only the last attempt of a call counts, and no cancelled root."""
        turns = self.journal.turns(self.root, before=moment)
        if turns[-1].end == "completed" or any(it.instance == self.root for it in self.journal.all(Cancellation, before=moment)):
            return set()
        children = {token: child for it in turns if it.run == turns[-1].run for token, child in it.children.items()}
        last_turns = [turn for child in children.values() for turn in self.journal.turns(child, before=moment)[-1:]]
        return {it.instance for it in last_turns if it.end not in GOOD_ENDS and self.time_of_storage(it) < moment}

    def lost_events(self):
        """An event must be in the history of each run that works after it, unless an earlier generation has taken it."""
        turns = self.journal.turns(self.root)
        for event in self.journal.all(Event):
            later = [it for it in turns if it.at > self.time_of_storage(event)]
            is_taken = any(event.id in it.events and it.end == "continued_as_new" for it in turns)
            is_announced = any(event.name in it.steps("dropped") for it in self.journal.all(Repair, event.at))
            is_replaced = any(it.action == "new_start" for it in self.journal.all(Intervention))
            if later and event.id not in later[-1].events and not (is_taken or is_announced or is_replaced):
                yield Harm("an event is lost", str(event))

    # Other harms.

    def lost_retries(self):
        """If inputs share a turn, the server cannot tell what the code still wants. So this needs a schedule that rules that out."""
        if not self.program.has_retry_rule or self.program.has_short_timers or self.journal.all(SlowTurn):
            return
        for answer in (it for it in self.answers.values() if it.error == "down"):
            attempt = answer.attempt
            turns = [it for it in self.journal.turns(attempt.instance, answer.at) if it.execution == attempt.execution]
            failure = next((it for it in turns if f"{attempt.request.token} is down" in " ".join(it.failures)), None)
            if failure and "executionTerminated" not in failure.inputs and self.needs_retries(attempt, failure):
                kind = "compensation" if attempt.service in ("release", "refund") else "payment"
                yield Harm(f"a {kind} has lost its retries", str(attempt))

    def needs_retries(self, attempt, failure):
        """A compensation needs them unless a timer has fired since its request. A payment needs them despite a cancelled timer,
        and despite an event that its code does not answer."""
        if attempt.service == "pay":
            return self.program.ignores_events or (self.program.ignores_timers and not self.hides_ends)
        turns = self.journal.turns(attempt.instance, before=math.nextafter(failure.at, math.inf))
        requested_at = min(it.at for it in turns if attempt.request.token in it.requested)
        return attempt.service in ("release", "refund") and not any(it.has_timer and it.at > requested_at for it in turns)

    def replay_errors(self):
        for turn in self.journal.all(Turn):
            if turn.end not in GOOD_ENDS and not turn.end.endswith(PROGRAM_ERRORS):
                yield Harm("the code cannot replay its history", str(turn))
