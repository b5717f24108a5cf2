"""Warns that a shovel or a federation link is down."""

from rmqcluster.base.text import printable
from rmqcluster.cluster.core.workload.report import RemedyStep, Subject, WarningKind, WorkloadWarning
from rmqcluster.cluster.workload import words
from rmqcluster.cluster.workload.check import MINUTE, Check, Findings

KIND = WarningKind.LINK
DOWN_SECONDS = 2 * MINUTE  # longer than a restart at either end
_REMEDY = (
    RemedyStep(
        "Check that both ends run, and that the address, account, password and vhost in the link's URIs are right"
    ),
    RemedyStep("The brokers' log has the whole error", "logs"),
)


def findings(check: Check) -> Findings:
    """Yield a warning for each link that has been down for DOWN_SECONDS, or that already has one."""
    raised = check.raised(KIND)
    for link in check.sample.links:
        subject = Subject(link.type, link.vhost, link.name)
        # A conversion keeps links out like other clients, whichever vhost they are defined in.
        if check.sample.is_converting and subject not in raised:
            continue
        if check.streak((KIND, subject, "")).seconds < check.scaled(DOWN_SECONDS) and subject not in raised:
            continue
        reason = printable(link.reason) or "it does not start"
        yield WorkloadWarning(
            KIND,
            subject,
            f"The {words.subject(subject)} is down, and moves no messages: {reason}.",
            f"In full: {printable(link.reply)}" if link.reply else "",
            remedy=_REMEDY,
            pause_seconds=check.scaled(MINUTE),
        )
