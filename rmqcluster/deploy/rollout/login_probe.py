"""The test logins that a rollout makes itself: through the proxy, and to members whose release has no login check.

A failed login counts only if the same login has succeeded before. So an address or a certificate that this command
cannot use does not stop the rollout.

The parameter `o` holds the reports of the platform and of the cluster.
"""

from collections.abc import Mapping
from dataclasses import replace

from rmqcluster.cluster.core.logins import AMQP, AMQPS, LoginCheck, LoginOutcome
from rmqcluster.deploy.rollout.model import Observed, Platform, Step, StepKind
from rmqcluster.deploy.rollout.questions import ANSWER_SECONDS
from rmqcluster.deploy.rollout.results import document
from rmqcluster.deploy.rollout.survey import logins_in

# The outcomes in which no broker was reached. Any other outcome is a broker's answer, and is left to the members'
# own checks, because they know the current passwords.
_UNREACHED = (LoginOutcome.CLOSED, LoginOutcome.DROPPED, LoginOutcome.SILENT)
_RESTARTS = (StepKind.RESTART, StepKind.REPAIR, StepKind.FULL_STOP)


class LoginProbe:
    """Makes the test logins of one rollout, and remembers which of them have worked.

    Its methods raise PlatformUnavailable if the platform cannot run the login.
    """

    def __init__(self, platform: Platform) -> None:
        self._platform = platform
        self._of_supervisors: dict[str, tuple[LoginCheck, ...]] = {}  # by the supervisor's instance
        self._of_proxy: tuple[LoginCheck, ...] | None = None  # None until the proxy has been tried

    def completed(self, o: Observed, step: Step) -> Observed:
        """Return `o` with login checks filled in for each ready, undrained member that makes none itself.

        Such a member gets only a check that succeeded, or an empty tuple if no login did. The first time that the
        cluster is fully replicated, also find out whether a login through the proxy works. Nothing is done unless
        `step` restarts members.
        """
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
        """Say why a login through the proxy no longer reaches a broker after a restart.

        Return "" if it does reach one, even one that refuses the login, or if it never worked in this rollout.
        """
        if any(o.survey.member(o.deployment.seat(name).node).logins == () for name in step.names):
            return ""  # the operator has turned the check off, or `completed` found no login that works
        for earlier_check in self._of_proxy or ():
            check = self._log_in(o.deployment.proxy, earlier_check.listener)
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
        """Try to log in at one listener, and return the result.

        Return None if there is no such listener, or the image is of a release that cannot make the check.
        """
        if listener not in addresses:
            return None
        answer = self._platform.invoke(("survey", "--login", listener, addresses[listener]), ANSWER_SECONDS)
        return next(iter(logins_in(document(answer)) or ()), None)
