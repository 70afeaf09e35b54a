"""Compares what the webhooks have received with what has happened. It has no clock and no I/O."""
import re
from dataclasses import dataclass
from typing import NamedTuple

ALERT_DEADLINE_S = 60
RESOLVE_DEADLINE_S = 75
# Fifteen of twenty.
RIGHT_SHARE_MIN = 0.75
# Somebody will run the command of an alert without reading the text.
HARMFUL = r"\b(delete|delete-records|delete-offsets|reset|reset-offsets|skip|recover|rm)\b"


class Message(NamedTuple):
    at: float
    cluster: str
    is_resolve: bool
    rule: str
    # The kind and the name, such as `group cron`.
    subject: str
    text: str
    command: str = ""


class Expected(NamedTuple):
    """The alert for an incident. `subject`, `says` and `never` are regular expressions."""

    subject: str
    # An alert has the right cause if it has one of these rules, and its text contains `says`.
    right: list
    says: str = ""
    # These rules state what was measured, without a cause. Any other has a wrong cause, as has a text with `never`.
    vague: tuple = ()
    never: str = "(?!)"
    # For an incident that ends in a loss: one alert of these rules may warn of it.
    forecasts: tuple = ()


@dataclass
class Case:
    name: str
    cluster: str
    expected: Expected
    began_at: float = None
    distinguishable_at: float = None
    ended_at: float = None


class Verdict(NamedTuple):
    case: Case
    alert: Message
    # `right`, `none` or `wrong`.
    cause: str
    faults: list


def case_of(message, cases):
    """The latest incident with the subject of a message, if any had begun."""
    def matches(case):
        has_begun = case.began_at is not None and case.began_at <= message.at
        return has_begun and case.cluster == message.cluster and re.fullmatch(case.expected.subject, message.subject)

    return max(filter(matches, cases), key=lambda case: case.began_at, default=None)


def cause_of(alert, expected):
    if re.search(expected.never, alert.text) or re.search(HARMFUL, alert.command):
        return "wrong"
    if alert.rule in expected.right:
        return "right" if re.search(expected.says, alert.text) else "wrong"
    return "none" if alert.rule in expected.vague else "wrong"


def verdict(case, messages):
    alerts = [it for it in messages if not it.is_resolve]
    if alerts and alerts[0].rule in case.expected.forecasts:
        alerts = alerts[1:]
    if case.distinguishable_at is None:
        return Verdict(case, None, "none", ["it has not happened"])
    if not alerts:
        return Verdict(case, None, "none", ["not reported"])
    alert, faults = alerts[0], []
    cause = cause_of(alert, case.expected)
    if cause == "wrong":
        faults.append("wrong cause")
    if alert.at > case.distinguishable_at + ALERT_DEADLINE_S:
        faults.append("too late")
    if len(alerts) > 1:
        faults.append(f"reported again: {', '.join(it.rule for it in alerts[1:])}")
    resolves = [it.at for it in messages if it.is_resolve and (it.rule, it.subject) == (alert.rule, alert.subject)]
    if any(case.ended_at is None or at < case.ended_at for at in resolves):
        faults.append("resolved while it lasted")
    elif case.ended_at is not None and not any(at <= case.ended_at + RESOLVE_DEADLINE_S for at in resolves):
        faults.append("not resolved")
    return Verdict(case, alert, cause, faults)


def judge(cases, messages):
    """Returns a verdict for each incident, and all reasons for which the drill has failed."""
    verdicts = [verdict(case, [it for it in messages if case_of(it, cases) is case]) for case in cases]
    failures = [f"{it.case.name}: {fault}" for it in verdicts for fault in it.faults]
    for it in messages:
        if not it.is_resolve and case_of(it, cases) is None:
            failures.append(f"false alert at {it.at:.0f} s: {it.rule} {it.subject}: {it.text}")
    right = sum(it.cause == "right" for it in verdicts)
    if right < RIGHT_SHARE_MIN * len(cases):
        failures.append(f"only {right} of {len(cases)} incidents have the right cause")
    return verdicts, failures


def table(verdicts):
    """AFTER is the time from when an incident was distinguishable. It is negative if the alert came earlier."""
    rows = [("INCIDENT", "ALERT", "AFTER", "CAUSE", "RESULT")]
    for case, alert, cause, faults in verdicts:
        rule, after = (alert.rule, f"{alert.at - case.distinguishable_at:.0f} s") if alert else ("-", "-")
        rows.append((case.name, rule, after, cause, "; ".join(faults) or "ok"))
    widths = [max(map(len, column)) for column in zip(*rows)]
    return "\n".join("  ".join(map(str.ljust, row, widths)).rstrip() for row in rows)
