"""Warns that RabbitMQ refuses an application again and again, at its login or with an AMQP error.

An account has one such warning, for one cause at a time.
"""

from collections import defaultdict
from collections.abc import Iterator

from rmqcluster.base.amounts import quantity
from rmqcluster.base.text import printable
from rmqcluster.cluster.core.workload.report import (
    FollowUp,
    RemedyStep,
    Subject,
    SubjectType,
    WarningKind,
    WorkloadWarning,
)
from rmqcluster.cluster.core.workload.sample import ClientRefusal, RefusalCause, Sample
from rmqcluster.cluster.workload import words
from rmqcluster.cluster.workload.check import MINUTE, Check, Findings, is_ours

KIND = WarningKind.REFUSED
# How long refusals must go on. A short spell is normal: a dead connection keeps its exclusive queue until its
# heartbeats are missed.
REFUSED_SECONDS = 3 * MINUTE
REFUSALS = 10  # fewer raise no warning
_LEAST_SAMPLES = 5  # samples with refusals; two short bursts cannot reach this many
_REASON_CHARACTERS = 600
_UNKNOWN_LOGINS = Subject(SubjectType.RESOURCE, "", "unknown logins")
# Clients also get these errors when a member is lost.
_OF_LOST_MEMBERS = (RefusalCause.RESOURCE_LOCKED, RefusalCause.INTERNAL_ERROR)
_CODES = {
    RefusalCause.ACCESS_REFUSED: 403,
    RefusalCause.RESOURCE_LOCKED: 405,
    RefusalCause.PRECONDITION_FAILED: 406,
    RefusalCause.NOT_IMPLEMENTED: 540,
    RefusalCause.INTERNAL_ERROR: 541,
}


def findings(check: Check) -> Findings:
    """Yield a warning for each account and cause whose refusals have gone on long enough, the most frequent first."""
    raised = check.raised(KIND)
    seconds = check.scaled(REFUSED_SECONDS)
    grouped = defaultdict(list)
    for refusal in _refusals(check.sample):
        grouped[_subject(refusal), refusal.cause].append(refusal)
    repeated = []
    for (subject, cause), refusals in grouped.items():
        is_raised = subject in raised and raised[subject].follow_up.measure == cause
        if _excuse(check.sample, cause) and not is_raised:
            continue
        streak = check.streak((KIND, subject, cause), seconds, sum(refusal.count for refusal in refusals))
        if is_raised or (streak.seconds >= seconds and streak.samples >= _LEAST_SAMPLES and streak.total >= REFUSALS):
            repeated.append((streak.total, max(refusals, key=lambda refusal: refusal.count)))
    for total, refusal in sorted(repeated, key=lambda pair: -pair[0]):
        yield _warning(refusal, total, seconds)


def excuses(sample: Sample) -> list[str]:
    """Return the reasons why some refusals in this sample cannot begin a warning."""
    return sorted({_excuse(sample, refusal.cause) for refusal in _refusals(sample)} - {""})


def _refusals(sample: Sample) -> Iterator[ClientRefusal]:
    """Yield the refusals on all members, except those of rmqcluster's own clients."""
    return (refusal for member in sample.members for refusal in member.refusals or () if not is_ours(refusal.client))


def _excuse(sample: Sample, cause: RefusalCause) -> str:
    """Say why the cluster may be to blame for such refusals instead of the application, or return ""."""
    if sample.is_changing:
        return "the cluster is being set up or changed, which may be why clients are refused"
    if cause in _OF_LOST_MEMBERS and (sample.down or sample.silent):
        return "a member is away, which may be why clients get 405 or 541"
    return ""


def _subject(refusal: ClientRefusal) -> Subject:
    if refusal.cause is RefusalCause.UNKNOWN_LOGIN:
        return _UNKNOWN_LOGINS
    return Subject(SubjectType.ACCOUNT, "", refusal.client.account)


def _warning(refusal: ClientRefusal, total: float, pause_seconds: float) -> WorkloadWarning:
    culprit = f"The latest was {words.client(refusal.client)}."
    if refusal.cause is RefusalCause.UNKNOWN_LOGIN:
        fault = "keeps logging in with a name that is no account"
        address = printable(refusal.client.address) or "an unknown address"
        culprit = f"The latest came from {address}. The name is not shown, since it may be a password."
    elif refusal.cause is RefusalCause.LOGIN:
        fault = "keeps failing to log in to its account"
    else:
        fault = f"in vhost {words.name(refusal.vhost)} keeps getting {_CODES[refusal.cause]} {refusal.cause.name}"
        if refusal.operation != "none":  # RabbitMQ names no operation for a consumer's timeout, for example
            fault += f" for {printable(refusal.operation)}"
    if refusal.reason:  # it may name the account, so it goes into `culprit`, which anonymous readers do not see
        reason = refusal.reason.replace("\n", " ")
        culprit += f" RabbitMQ says: {printable(reason, _REASON_CHARACTERS)}"
    return WorkloadWarning(
        KIND,
        _subject(refusal),
        f"An application {fault}: at least {quantity(total, 'time')} so far.",
        culprit,
        (refusal.client,),
        (RemedyStep(_advice(refusal)), RemedyStep("The brokers' log has each refusal", "logs")),
        follow_up=FollowUp(measure=refusal.cause.value),
        pause_seconds=pause_seconds,
    )


def _advice(refusal: ClientRefusal) -> str:
    """Return the advice for a refusal.

    Different mistakes share a code and an operation, so only RabbitMQ's reason tells those apart.
    """
    match refusal.cause, refusal.operation:
        case RefusalCause.LOGIN, _:
            return "Give the application its account's present password. After a rotation it may still have the old one"
        case RefusalCause.UNKNOWN_LOGIN, _:
            return (
                "Correct the user name in the application's URL, or add the account. "
                "Most clients log in as guest if they are given no name"
            )
        case RefusalCause.ACCESS_REFUSED, "basic.consume" if refusal.reason.endswith("in exclusive use"):
            return "An exclusive consumer shares its queue with no other. For a standby, use x-single-active-consumer"
        case RefusalCause.ACCESS_REFUSED, _:
            return (
                "Connect the application to a vhost of its own (MQ_APP<n>_VHOST), where it may declare what it needs, "
                "or make it use only names that its account may use. The prefix amq. is reserved"
            )
        case RefusalCause.RESOURCE_LOCKED, _ if "exclusive access" in refusal.reason:
            return (
                "An exclusive queue belongs to one connection. Give each instance its own queue name, "
                "or have all declare the queue without exclusive"
            )
        case RefusalCause.PRECONDITION_FAILED, "queue.declare" | "exchange.declare" if "inequivalent" in refusal.reason:
            return (
                "Make the application declare it with the type, flags and arguments that it already has, "
                "or passively, or under another name"
            )
        case RefusalCause.PRECONDITION_FAILED, "basic.ack" | "basic.nack" | "basic.reject":
            return "Settle each delivery once, on the channel that received it, and not if the consumer uses auto-ack"
        case RefusalCause.NOT_IMPLEMENTED, _ if "global qos" in refusal.reason:
            return (
                "Make the application set its prefetch for each consumer. Or add "
                "deprecated_features.permit.global_qos = false to rabbitmq.conf, which does that for all clients. "
                "To undo that line, all members have to be stopped together"
            )
        case RefusalCause.INTERNAL_ERROR, _ if "transient_nonexcl_queues" in refusal.reason:
            return (
                "Make the application declare its queue as durable or exclusive. Or set "
                "RMQCLUSTER_TRANSIENT_QUEUES=true and restart the members; before RabbitMQ 4.3.2, all together"
            )
        case RefusalCause.INTERNAL_ERROR, _:
            return "The fault may be a broker's. Check that the queue or plugin in RabbitMQ's reason works"
    return "Change what the application asks for, as RabbitMQ's reason says"
