"""The logins that a rollout makes itself: through the proxy, and to members whose release has no login check.

Each counts only if it has once succeeded, so an address or a certificate that this command cannot use stops nothing.
"""

from collections.abc import Mapping
from dataclasses import replace

from rmqcluster.cluster.core.logins import AMQP, AMQPS, LoginCheck, LoginOutcome
from rmqcluster.deploy.rollout.model import Observed, Platform, Step, StepKind
from rmqcluster.deploy.rollout.questions import ANSWER_SECONDS
from rmqcluster.deploy.rollout.results import document
from rmqcluster.deploy.rollout.survey import logins_in

# Any other outcome is a broker's answer. The members' own checks judge those, as they know the current passwords.
_UNREACHED = (LoginOutcome.CLOSED, LoginOutcome.DROPPED, LoginOutcome.SILENT)
_RESTARTS = (StepKind.RESTART, StepKind.REPAIR, StepKind.FULL_STOP)


class LoginProbe:
    """Its methods raise PlatformUnavailable."""

    def __init__(self, platform: Platform) -> None:
        self._platform = platform
        self._of_supervisors: dict[str, tuple[LoginCheck, ...]] = {}  # by instance
        self._of_proxy: tuple[LoginCheck, ...] | None = None

    def completed(self, o: Observed, step: Step) -> Observed:
        """Before a restart, find out what works, and add the result for members that have none of their own."""
        if step.kind not in _RESTARTS:
            return o
        if self._of_proxy is None and o.deployment.proxy and not o.survey.lacking:
            self._of_proxy = self._accepted(o.deployment.proxy)
        members = dict(o.survey.members)
        for seat in o.deployment.seats:
            member = o.survey.member(seat.node)
            if member.logins is None and member.ready and not member.drained:
                if member.instance not in self._of_supervisors:
                    self._of_supervisors[member.instance] = self._accepted(seat.addresses)
                members[seat.node] = replace(member, logins=self._of_supervisors[member.instance])
        return replace(o, survey=replace(o.survey, members=members))

    def proxy_trouble(self, o: Observed, step: Step) -> str:
        """After a restart, say why a login through the proxy no longer reaches a broker; "" if it does."""
        if any(o.survey.member(o.deployment.seat(name).node).logins == () for name in step.names):
            return ""  # the operator has turned the check off
        for before in self._of_proxy or ():
            check = self._log_in(o.deployment.proxy, before.listener)
            if check is not None and check.outcome in _UNREACHED:
                return f"no client can log in through the proxy. {check.finding}"
        return ""

    def _accepted(self, addresses: Mapping[str, str]) -> tuple[LoginCheck, ...]:
        """Return the check of the first listener that accepts a login, if any does."""
        for listener in (AMQP, AMQPS):
            check = self._log_in(addresses, listener)
            if check is not None and check.outcome == LoginOutcome.ACCEPTED:
                return (check,)
        return ()

    def _log_in(self, addresses: Mapping[str, str], listener: str) -> LoginCheck | None:
        """Return None without such an address, or from the image of an earlier release."""
        if listener not in addresses:
            return None
        answer = self._platform.invoke(("survey", "--login", listener, addresses[listener]), ANSWER_SECONDS)
        return next(iter(logins_in(document(answer)) or ()), None)
