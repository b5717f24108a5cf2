"""Rates each member by what the status has concluded, so that no part of a screen contradicts its headline. Pure."""

from rmqcluster.cluster.core.logins import keeps_clients_out
from rmqcluster.cluster.status.model import MemberStatus, Status, Verdict
from rmqcluster.cluster.status.queue_problems import Problem


def rating(member: MemberStatus, status: Status) -> Verdict:
    """Rate one member. It is healthy only if the status claims that it serves."""
    if member.held or member.running is False:
        return Verdict.UNAVAILABLE
    if member.running is None:
        return Verdict.UNKNOWN
    if keeps_clients_out(member.logins) or member.limps:
        return Verdict.DEGRADED
    is_heartbeat_fine = member.heartbeat_age_seconds is not None or not status.redis_reachable
    is_member = member.mutual is not False and member.registered is not False
    if not (is_heartbeat_fine and is_member and member.takes_clients):
        return Verdict.DEGRADED
    return Verdict.HEALTHY if member.node in status.claims.serving else Verdict.UNKNOWN


def state_words(member: MemberStatus, status: Status) -> str:
    """Return a member's state, and add if nothing but its own word says that it serves."""
    if member.held:
        return "HELD"
    if member.running is None:
        return member.state or "unknown"
    state = member.state or ("runs" if member.running else "does not run")
    return f"{state} (not confirmed)" if rating(member, status) is Verdict.UNKNOWN else state


def refuted_problems(status: Status) -> tuple[Problem, ...]:
    """Return the problems of queues that the status rules out. A broker's statistics go on listing them for a while."""
    return (Problem.LEADERLESS, Problem.UNDER_REPLICATED) if status.verdict is Verdict.HEALTHY else ()
