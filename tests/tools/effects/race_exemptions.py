"""The harms that the manual admits. The oracle exempts no others."""

# The server cannot see these losses, and retries the loser.
RETRIED_LOSERS = ("unanswered event", "step", "lost child", "late race", "silent")

# A repair can run a step that the code gives up without beginning anything or ending.
SILENT_PROGRAMS = {
    "race activity timer older status",
    "race activity timer older silent",
    "race activity event new silent",
    "race activity event older silent",
    "race activity step new status",
    "race activity step new silent",
    "race activity step older status",
    "race activity step older silent",
    "race payout event new silent",
    "race payout step new silent",
    "race_beside_step timer",
    "race_beside_step event",
}

# A bug has stopped the code before its compensation, so a repair sends the loser again.
BUGS_BEFORE_COMPENSATION = {
    "race activity timer older bug",
    "race activity event older bug",
    "race activity step new bug",
    "race activity step older bug",
}

# With hidden ends, the code races two steps, or awaits a second step before it compensates.
PROGRAMS_WITH_HIDDEN_ENDS = {
    "race activity step new throw",
    "race activity step new status",
    "race activity step new silent",
    "race activity step older throw",
    "race activity step older status",
    "race activity step older silent",
    "race payout step new throw",
    "race payout step new silent",
    "race_beside_step timer",
    "race_beside_step event",
}

# They pay again after a waiver, even if the person has kept the payment.
HANDWRITTEN_RETRIES = {"handwritten_retry explicit", "handwritten_retry generated", "impatient_retry"}

# It goes on after a failure, so it can only start over, if the operator asks for that. Its refunds then get new keys.
HANDLER_THAT_REPEATS_REFUNDS = "catching, with new keys"


def may_repair_run_loser(program, hides_ends):
    return program.name in (PROGRAMS_WITH_HIDDEN_ENDS if hides_ends else SILENT_PROGRAMS | BUGS_BEFORE_COMPENSATION)
