"""Sends a rollout's test messages through members that start or restart. `publishing.py` judges the results.

The parameter `o` holds the reports of the platform and of the cluster, and a *seat* is the place of one member.
"""

from collections.abc import Collection
from dataclasses import replace

from rmqcluster.cluster.core.logins import SETTING, LoginOutcome
from rmqcluster.deploy.rollout import logins
from rmqcluster.deploy.rollout.model import MessageCheck, MessageOutcome, Observed, Platform, Seat, Step, StepKind
from rmqcluster.deploy.rollout.moves import is_back
from rmqcluster.deploy.rollout.questions import ANSWER_SECONDS
from rmqcluster.deploy.rollout.results import document, last_words


def with_messages(platform: Platform, o: Observed, step: Step) -> Observed:
    """Return `o` with the tests that the next move of `step` depends on. Raises PlatformUnavailable."""
    return replace(o, messages={seat.name: _test(platform, o, seat) for seat in _due(o, step)})


def with_messages_through(platform: Platform, o: Observed, names: Collection[str]) -> Observed:
    """Return `o` with a test of each deployed member among these services. Raises PlatformUnavailable."""
    seats = [seat for seat in o.deployment.seats if seat.deployed and seat.name in names]
    return replace(o, messages={seat.name: _test(platform, o, seat) for seat in seats})


def _due(o: Observed, step: Step) -> list[Seat]:
    """Return the members whose restart is about to be recorded, or the next one whose return is."""
    seats = [seat for seat in o.deployment.seats if seat.name in step.names]
    if step.kind is StepKind.CATCH_UP:
        return [seat for seat in seats if is_back(o, seat)][:1]
    has_to_wait = o.survey.lacking or o.survey.operation
    if step.kind is StepKind.FULL_STOP or (step.kind is StepKind.RESTART and not has_to_wait):
        underway = o.deployment.intent.underway
        return [seat for seat in seats if seat.name not in underway and o.survey.member(seat.node).ready]
    return []


def _test(platform: Platform, o: Observed, seat: Seat) -> MessageCheck:
    """Test one member, at a listener that has accepted a login. If none is known to have, each is tried."""
    login_checks = o.survey.member(seat.node).logins
    if login_checks == ():
        return _untested(f"{SETTING} is 0")
    if o.survey.alarms:
        return _untested(f"an alarm blocks publishers ({', '.join(o.survey.alarms)})")
    if o.survey.adopting:
        return _untested("the cluster is not adopted yet")
    underway = o.deployment.intent.underway.get(seat.name)
    if underway and (reason := logins.undecided(underway.logins, login_checks)):
        return _untested(reason)  # the rollout waits for that login, and asks again
    accepting = {check.listener for check in login_checks or () if check.outcome == LoginOutcome.ACCEPTED}
    check = _untested("its address is unknown")
    for listener in [name for name in seat.addresses if name in accepting][:1] or seat.addresses:
        check = _send(platform, listener, seat.addresses[listener])
        if check.outcome is not MessageOutcome.UNTESTED:
            break
    return check


def _send(platform: Platform, listener: str, address: str) -> MessageCheck:
    answer = platform.invoke(("survey", "--message", listener, address), ANSWER_SECONDS)
    try:
        result = document(answer)["message"]
        return MessageCheck(MessageOutcome(result["outcome"]), str(result.get("detail", "")))
    except (KeyError, TypeError, ValueError):
        return _untested(last_words(answer) if answer.code else "the test gave no result")


def _untested(reason: str) -> MessageCheck:
    return MessageCheck(MessageOutcome.UNTESTED, reason)
