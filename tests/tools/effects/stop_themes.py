"""Each second case of the kind `stops` has a theme, which makes a rare meeting of faults and requests likely. Its moves stay random."""

from dataclasses import dataclass, field


@dataclass(frozen=True)
class Theme:
    name: str
    # The choices for fields of the program, and for the failure rates of services.
    programs: dict = field(default_factory=dict)
    failure_rates: dict = field(default_factory=dict)
    # The moves that each case may make. The other ones become rare, and stops and events wait for a failure.
    moves: tuple = ()


NO_THEME = Theme("none")
THEMES = [
    Theme(
        "a parent waits for a refund",
        {"basket": ["policy", "handwritten_retry", "cheque"], "purchase": ["sequence"], "handler": ["in turn"]},
        {"confirm": [1], "pay": [0], "refund": [0.5, 1]},
        ("cancel", "reset"),
    ),
    Theme(
        "a parent retries a failed child",
        {"basket": ["policy"], "purchase": ["cooling_off"]},
        {"confirm": [0.9], "refund": [0, 0.3]},
        ("cancel", "withdraw"),
    ),
    Theme(
        "the turn of a repair comes late",
        {"basket": ["", "", "fan_out"], "purchase": ["bug_beside_shipment", "bug_beside_shipment", "racing_payment"], "handler": [""], "has_held_bug": [False]},
        {"book": [1]},
        ("repair", "pause", "withdraw"),
    ),
    Theme(
        "the turn of a repair is held",
        {"basket": ["", "", "fan_out"], "purchase": ["racing_payment"], "handler": [""], "has_held_bug": [True]},
        {},
        ("repair", "withdraw", "mistake"),
    ),
    Theme(
        "a family with a failed child is terminated",
        {"basket": ["fan_out"], "purchase": ["sequence"], "handler": ["", "", "in turn"]},
        {"confirm": [0.7], "pay": [0.5]},
        ("mistake",),
    ),
]


def random_theme(random):
    return random.choice(THEMES) if random.random() < 0.5 else NO_THEME
