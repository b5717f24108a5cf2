"""Warns that connections or channels come close to a limit, leak, or churn (are opened and closed all the time).

An account has only one such warning, so that a leak is not reported again when it nears its limit. The limit of a vhost
or a member has a warning of its own, since its largest user can change. A *measure* is "connections" or "channels".
"""

from collections.abc import Iterator
from dataclasses import replace

from rmqcluster.cluster.core.workload.report import (
    Client,
    FollowUp,
    RemedyStep,
    Subject,
    SubjectType,
    WarningKind,
    WorkloadWarning,
)
from rmqcluster.cluster.core.workload.sample import ClientSample, LimitSample, LimitScope
from rmqcluster.cluster.workload import backlog, remedies, words
from rmqcluster.cluster.workload.check import MINUTE, Check, Findings, is_ours

KIND = WarningKind.CONNECTIONS
CLOSE_SHARE = 0.8  # a warning begins at this share of a limit
SAFE_SHARE = 0.7  # and lasts until the use is below this one
CLOSE_SECONDS = MINUTE  # how long the use must be close to the limit
LEAK_SECONDS = 15 * MINUTE
LEAKED = 50  # the least growth within LEAK_SECONDS that counts as a leak
CHURN_SECONDS = 5 * MINUTE
CHURN_RATE = 1.0  # closed per second, on average over CHURN_SECONDS
_LEAST_LIMIT = 10  # a smaller limit is meant to be used up
# A task worker closes its connection of this name whenever it is full, so that other workers get the offers.
_WORKERS_CONNECTION = "offers"
# The setting with which the operator raises each limit.
_RAISING = {
    (LimitScope.ACCOUNT, "connections"): "RMQCLUSTER_CONNECTIONS_MAX, or the limit of a user that you defined",
    (LimitScope.ACCOUNT, "channels"): "the user's max-channels",
    (LimitScope.VHOST, "connections"): "the vhost's max-connections",
    (LimitScope.MEMBER, "connections"): "connection_max in rabbitmq.conf, which takes a restart of each member",
    (LimitScope.CONNECTION, "channels"): (
        "channel_max in rabbitmq.conf and in the client, which takes a restart of each member"
    ),
}
_CLOSE_THEM = (
    "Make that application close what it opens. Restarting it frees them, and returns the messages it holds, "
    "but deletes its exclusive and auto-delete queues with their messages"
)


def findings(check: Check) -> Findings:
    """Yield the warnings about limits, then leaks, then churn.

    That is the order of urgency, and only the first warning for a subject is shown.
    """
    raised = check.raised(KIND)
    for limit in check.sample.limits:
        yield from _close_to(check, limit, raised.get(_subject_of(limit)))
    rows = [row for row in check.sample.clients if not is_ours(Client(row.account))]
    for row in rows:
        for measure, count in (("connections", row.connections), ("channels", row.channels)):
            if row.address is not None and count:
                yield from _leak(check, row, measure, count, raised.get(_account(row.account)))
    for row in rows:
        if not (row.is_worker and row.main_connections.get("connect_rate") == _WORKERS_CONNECTION):
            yield from _churn(check, row, _account(row.account) in raised)


def regrows(check: Check, warning: WorkloadWarning) -> bool:
    """Tell whether the warning is about a leak that goes on below its peak, as after a restart of the application."""
    leak = warning.follow_up
    trend = check.trends.get((KIND, warning.subject, f"{leak.measure} {leak.address}"))
    return trend is not None and warning.kind is KIND and backlog.is_rising(check, trend, warning)


def _account(name: str) -> Subject:
    return Subject(SubjectType.ACCOUNT, "", name)


def _subject_of(limit: LimitSample) -> Subject:
    """Return what a limit's warning is about: the limit of a vhost or member itself, and otherwise the account."""
    if limit.scope in (LimitScope.VHOST, LimitScope.MEMBER):
        return Subject(SubjectType.RESOURCE, "", f"{limit.measure} of {limit.scope} {limit.name}")
    return _account(limit.users[0].client.account)


def _close_to(check: Check, limit: LimitSample, raised: WorkloadWarning | None) -> Iterator[WorkloadWarning]:
    """Yield a warning if the use has been close to the limit for long enough. `raised` is the active one, if any."""
    is_raised = raised is not None and raised.follow_up.is_limit
    if limit.limit < _LEAST_LIMIT or limit.used < limit.limit * (SAFE_SHARE if is_raised else CLOSE_SHARE):
        return
    largest_user = limit.users[0]
    subject = _subject_of(limit)
    streak = check.streak((KIND, subject, f"{limit.scope} {limit.name} {limit.measure}"))
    if is_raised or streak.seconds >= check.scaled(CLOSE_SECONDS):
        owner = {LimitScope.ACCOUNT: "An account", LimitScope.CONNECTION: "A connection"}.get(limit.scope)
        text = (
            f"{owner or f'The {limit.scope} {words.name(limit.name)}'} has {limit.used:,} of at most {limit.limit:,} "
            f"{limit.measure}. At the limit, new ones are refused."
        )
        raise_the_limit = f"If it needs so many, raise {_RAISING[limit.scope, limit.measure]}. Each costs memory"
        culprit = f"{largest_user.amount:,.0f} of them were opened by"
        remedy = (RemedyStep(_CLOSE_THEM), RemedyStep(raise_the_limit), remedies.TOP)
        warning = _warning(check, largest_user.client, text, culprit, remedy)
        yield replace(warning, subject=subject, follow_up=FollowUp(is_limit=True))


def _leak(
    check: Check, row: ClientSample, measure: str, count: int, raised: WorkloadWarning | None
) -> Iterator[WorkloadWarning]:
    """Yield a warning if an account's connections or channels from one address have grown steadily.

    An active warning is renewed when their count exceeds its peak. After a long pause, steady growth is enough again.
    """
    leak = FollowUp(measure=measure, address=row.address or "", peak=count)
    trend = check.trend((KIND, _account(row.account), f"{measure} {row.address}"), count, [LEAK_SECONDS])
    window = trend.windows[0]
    followed = raised.follow_up if raised else FollowUp()
    grows = trend.change > 0 and window.rises(0.05) and window.growth >= LEAKED
    if raised and (followed.measure, followed.address) == (leak.measure, leak.address) and followed.peak is not None:
        is_peak_old = check.before.quiet_seconds.get(raised.id, 0.0) > raised.pause_seconds
        grows = count > followed.peak or (is_peak_old and grows)
    if grows:
        text = f"An application keeps opening {measure} without closing them. It has {count:,} now."
        warning = _warning(check, _client(row, measure), text, "Opened by", (RemedyStep(_CLOSE_THEM), remedies.TOP))
        yield replace(warning, follow_up=leak, pause_seconds=4 / 3 * window.slice_seconds)


def _churn(check: Check, row: ClientSample, is_raised: bool) -> Iterator[WorkloadWarning]:
    """Yield a warning if an account keeps opening and closing connections or channels from one address."""
    for measure, field, rate in (
        ("connections", "connect_rate", row.connect_rate),
        ("channels", "channel_rate", row.channel_rate),
    ):
        trend = check.trends.get((KIND, _account(row.account), f"{measure} {row.address}"))
        # Those that were opened and did not add to the count were closed again.
        closed = rate * check.sample_seconds - (max(0.0, trend.change) if trend else 0.0)
        if not rate or closed < CHURN_RATE / 2 * check.sample_seconds:
            continue
        streak = check.streak(
            (KIND, _account(row.account), f"churn {measure} {row.address}"), check.scaled(MINUTE), closed
        )
        if is_raised or (streak.seconds >= check.scaled(CHURN_SECONDS) and streak.total >= CHURN_RATE * streak.seconds):
            text = (
                f"An application opens and closes {measure} all the time, {words.rate(rate)}. "
                "Each costs the brokers far more than a message."
            )
            advice = RemedyStep(
                f"Make it keep its {measure} open. If errors close them, the brokers' log has the reason", "logs"
            )
            yield _warning(check, _client(row, field), text, "Opened by", (advice,))


def _client(row: ClientSample, field: str) -> Client:
    """Identify the row's client, with the name of the connection that contributes most to this `field` of the row."""
    return Client(row.account, row.address or "", row.main_connections.get(field, ""))


def _warning(check: Check, client: Client, text: str, culprit: str, remedy: tuple[RemedyStep, ...]) -> WorkloadWarning:
    """Build a warning about the client's account. `culprit` begins the sentence that names the client."""
    sentence = f"{culprit} {words.client(client)}."
    pause = check.scaled(2 * MINUTE)
    return WorkloadWarning(KIND, _account(client.account), text, sentence, (client,), remedy, pause_seconds=pause)
