"""Decides whether a restart has stopped publishers, from a member's alarms and a test message before and after. Pure.

As with logins, only a turn for the worse counts, so a fault that was there before does not block the edit that cures
it. The parameter `o` holds the reports of the platform and of the cluster, and a *seat* is the place of one member.
"""

from collections.abc import Iterator
from dataclasses import replace

from rmqcluster.broker.node.unclean_stop import killed_in_words
from rmqcluster.cluster.core.logins import SETTING
from rmqcluster.deploy.rollout.logins import what_changed
from rmqcluster.deploy.rollout.model import MessageCheck, MessageOutcome, Observed, Seat, Underway

_IF_INTENDED = (
    "Check max_message_size and channel_max. If your clients need neither 4 kB messages nor two channels, "
    f"set {SETTING}=0, which also ends all checks of logins."
)
_NOT_TRIED = MessageCheck(MessageOutcome.UNTESTED, "none was tried")


def with_baseline(o: Observed, seat: Seat, record: Underway, earlier: Underway) -> Underway:
    """Add the member's state before its restart to `record`. That from before an `earlier` attempt still applies."""
    return replace(
        record,
        alarms=_alarms(o, seat) if earlier.alarms is None else earlier.alarms,
        delivered=earlier.delivered or _check(o, seat).outcome is MessageOutcome.DELIVERED,
    )


def failure(o: Observed, seat: Seat, before: Underway) -> str:
    """Explain how the restart of this member has stopped publishers, or return "" if nothing shows that it has."""
    if before.alarms is not None and (new_alarms := sorted(set(_alarms(o, seat) or ()) - set(before.alarms))):
        finding = f"it has a {' and a '.join(new_alarms)} alarm since its restart, which blocks all publishers"
        return "\n".join([finding, *what_changed(before)])
    check = _check(o, seat)
    if before.delivered and check.outcome is MessageOutcome.REFUSED:
        finding = f"it refuses a test message that it delivered before its restart: {check.detail}"
        return "\n".join([finding, *what_changed(before), _IF_INTENDED])
    return ""


def undecided(o: Observed, seat: Seat, before: Underway) -> str:
    """Say why the test has to be repeated, or return "". A member that does not answer may only be busy."""
    check = _check(o, seat)
    is_open = before.delivered and check.outcome is MessageOutcome.UNANSWERED
    return f"its test message has not arrived: {check.detail}" if is_open else ""


def caveat(o: Observed, seat: Seat) -> str:
    """Return what the operator has to be told about a member that is back, or "" if all went well."""
    kill_notice = killed_in_words(seat.name) if o.survey.member(seat.node).was_killed_before else ""
    return "\n".join(filter(None, (kill_notice, _message_caveat(o, seat))))


def _message_caveat(o: Observed, seat: Seat) -> str:
    """Return what the operator has to be told if the rollout goes on without a delivered message, or else ""."""
    check = _check(o, seat)
    if check.outcome is MessageOutcome.DELIVERED:
        return ""
    if check.outcome is MessageOutcome.UNTESTED:
        return f"{seat.name}: not tested with a message: {check.detail}"
    return f"{seat.name}: a test message failed, but none is known to have passed before: {check.detail}"


def first_refusal(check: MessageCheck) -> str:
    """Explain that a member which was started, and so has no earlier state to compare with, refuses the message."""
    return f"it runs, but refuses a test message: {check.detail}\n{_IF_INTENDED}"


def results(o: Observed) -> Iterator[str]:
    """Yield a line for each different result of the tests, with the members that had it."""
    for check in dict.fromkeys(o.messages.values()):
        names = ", ".join(name for name, result in o.messages.items() if result == check)
        if check.outcome is MessageOutcome.DELIVERED:
            yield f"{names}: a test message was confirmed and delivered"
        elif check.outcome is MessageOutcome.UNTESTED:
            yield f"{names}: not tested with a message: {check.detail}"
        else:
            yield f"{names}: a test message failed: {check.detail}"


def _check(o: Observed, seat: Seat) -> MessageCheck:
    return o.messages.get(seat.name, _NOT_TRIED)


def _alarms(o: Observed, seat: Seat) -> tuple[str, ...] | None:
    """Return the kinds of this member's own alarms, such as "disk", or None if they are unknown."""
    if o.survey.alarms is None or not o.survey.member(seat.node).ready:
        return None
    labels = (alarm.partition(" ") for alarm in o.survey.alarms)
    return tuple(kind for kind, _, node in labels if node == seat.node)
