"""Writes the text and the JSON fields of each kind of notification. The code is pure.

Messages contain names that clients chose, and a chat service would act on some characters in those, as in `@channel` or
a link. HTML entities are no remedy: Slack wants `<` as an entity, but Mattermost shows that literally in a code block.
So such a character is escaped in the syntax of the text around it, which is a shell command, a JSON row of definitions,
or prose. A pasted command or row then still means the same name. Text that is escaped like this is called *inert*.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import accumulate

from rmqcluster.base.commands import STATUS, Shell
from rmqcluster.base.steps import LineKind, StepLine, list_lines, split_steps, step_lines
from rmqcluster.base.text import printable
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.risks import Risk, RiskKind
from rmqcluster.cluster.core.workload.report import WorkloadWarning
from rmqcluster.cluster.status.format import advice_for, utc
from rmqcluster.cluster.status.incidents.losses import in_words, restoring
from rmqcluster.cluster.status.model import Status
from rmqcluster.cluster.status.warnings import warning_json, warning_lines
from rmqcluster.supervisor.notify.conditions import condition_of

CHAT_CHARACTERS = 3700  # Slack splits a text at 4,000 characters, and the second part would be outside the code block.
_SHORTENED = "(status has the rest)"
_RISK_TITLES = {
    RiskKind.CERTIFICATE: "certificate expires",
    RiskKind.CA: "CA expires",
    RiskKind.PUBLIC_CERTIFICATE: "public certificate expires",
    RiskKind.BACKUP: "backup overdue",
    RiskKind.BACKUP_FAILURE: "backup failed",
    RiskKind.POINTS: "restore points have stopped",
    RiskKind.POINT_GAPS: "restore points are incomplete",
    RiskKind.POINT_ROOM: "restore points lack room",
    RiskKind.POINT_EXPIRY: "restore points do not expire",
    RiskKind.POINT_COPIES: "restore points are on one host",
    RiskKind.STANDBY: "the standby is not ready",
    RiskKind.VERSION: "protections are off",
    RiskKind.SINGLE_COPIES: "messages have one copy",
}
# Matches each character that a chat would act on: the start of a tag, a code fence, an entity or a mention, and the
# colon of a URL.
_ACTIVE = re.compile(
    r"<|`(?=`)|&(?=(?:amp|lt|gt);)|(?<!\w)@(?=(?:all|channel|everyone|here)\b)|(?:(?<=http)|(?<=https)):(?=//)"
    r"|\{(?=\{(?:DATE|TIME)\()",  # Teams would replace this template with a date
    re.IGNORECASE,
)
# Matches one quoted or unquoted part of a shell word, in the forms that `shell_word` writes.
_SHELL_PART = re.compile(r"""\$'[^']*'|'[^']*'|"'"|[\w@%+=:,./-]+""")


@dataclass(frozen=True, slots=True)
class Origin:
    """Which member of which cluster sends a notification, and how its reader can run commands for that cluster."""

    prefix: str  # the prefix of the cluster's keys in Redis, which serves as its name
    node: str
    host: str
    shell: Shell  # the option and variables that a command needs to reach this cluster
    where_to_type: str  # a sentence for the operator
    cluster_id: str | None = None


@dataclass(frozen=True, slots=True)
class Notification:
    """One message to the operator, independent of the service that will carry it."""

    summary: str  # This contains no name that a client chose, so it is safe in a mail's header and in the history.
    origin: Origin
    details: tuple[str, ...]  # the lines of the body, already escaped
    fields: Mapping[str, object]  # for programs that read the JSON; these are not escaped

    @property
    def title(self) -> str:
        return f"RabbitMQ cluster {self.origin.prefix} ({self.origin.host}): {self.summary}"

    @property
    def lines(self) -> tuple[str, ...]:
        """The whole body: the details, and then the footer."""
        return (*self.details, *self._footer())

    def ever_shorter(self) -> Iterator[tuple[str, ...]]:
        """Yield the whole body, and then ever shorter versions, each of which drops one more line of the details."""
        yield self.lines
        footer = self._footer()
        for count in reversed(range(len(self.details))):
            yield (*self.details[:count], _SHORTENED, *footer)

    def as_json(self) -> dict[str, object]:
        """Return the default webhook document, which has a `text` for Slack and Mattermost, and fields for programs."""
        origin = self.origin
        footer = self._footer()
        room = CHAT_CHARACTERS - len("\n".join((self.title, *footer)))
        # Drop only whole lines, because a command that was cut short could name another queue.
        fitting_count = sum(length <= room for length in accumulate(len(line) + 1 for line in self.details))
        details = self.details if fitting_count == len(self.details) else (*self.details[:fitting_count], _SHORTENED)
        return {
            "text": "\n".join((self.title, "```", *details, *footer, "```")),
            **self.fields,
            "cluster": {"prefix": origin.prefix, "id": origin.cluster_id, "member": origin.node, "host": origin.host},
            "parse": "none",  # otherwise Slack makes a link of a queue whose name looks like a domain
            "unfurl_links": False,
        }

    def _footer(self) -> tuple[str, ...]:
        """Return the closing lines, which say how to see the current status, and who sent the message."""
        origin = self.origin
        cluster = f", cluster id {origin.cluster_id}" if origin.cluster_id else ""
        return (
            "",
            "For the present state:",
            f"      {_command(STATUS.written_for(origin.shell))}",
            _prose(origin.where_to_type),
            _prose(f"Sent by {origin.node} on {origin.host}{cluster}."),
        )


def warning_began(warning: WorkloadWarning, origin: Origin) -> Notification:
    """Return the notification of a new warning about the workload, with its remedy."""
    remedy = tuple(
        replace(step, text=_prose(step.text), command=_command(step.command), row=_escaped(step.row, "\\u{:04x}"))
        for step in warning.remedy
    )
    inert = replace(warning, text=_prose(warning.text), culprit=_prose(warning.culprit), remedy=remedy)
    fields = {"event": "warning_began", "warning": warning_json(warning, origin.shell)}
    return Notification(f"WARNING {warning.kind}", origin, tuple(warning_lines(inert, origin.shell)), fields)


def warning_ended(warning: WorkloadWarning, origin: Origin) -> Notification:
    """Return the notification that a warning about the workload has ended."""
    details = (
        f"ENDED {warning.kind}, which began at {utc(warning.since)}.",
        "It has stopped, or was marked as intended. It last said:",
        *(f"  {_prose(sentence)}" for sentence in (warning.text, warning.culprit) if sentence),
    )
    fields = {"event": "warning_ended", "warning": warning_json(warning, origin.shell)}
    return Notification(f"warning ended: {warning.kind}", origin, details, fields)


def verdict(status: Status, unix_seconds: float, origin: Origin, returned: Sequence[str] = ()) -> Notification:
    """Return the notification that the cluster's state has changed, with the reasons and the advice of `status`.

    `returned` are members that were away a moment ago. They are named because the status may show only the
    after-effects of their absence.
    """
    condition = condition_of(status).shown
    to_do, donts = status.to_do
    details = (
        f"{_prose(status.headline)} Seen at {utc(unix_seconds)}.",
        *(f"  {_prose(reason)}" for reason in status.reasons),
        *(f"  {_prose(node)} was not seen to serve during part of the last minute, and is back" for node in returned),
        *list_lines("DON'T ", [_prose(advice) for advice in donts]),
        *_do_lines(to_do),
        *list_lines("NEXT  ", [_prose(step) for step in status.next]),
    )
    fields = {"event": "verdict", "verdict": status.verdict.value, "condition": condition.name.lower()}
    return Notification(condition.name.replace("_", " "), origin, details, fields)


def repair(end: Event, origin: Origin) -> Notification:
    """Return the notification of how an automatic repair ended, given the event `end` from the history.

    That includes a supervisor that has stopped its own broker.
    """
    details = (f"The monitor tried a repair, which ended at {utc(end.at)}:", f"  {_prose(end.text)}")
    fields = {"event": "repair", "repair": {"id": end.operation, "outcome": end.kind}}
    if end.kind in ("kill", "aside"):
        details = (f"A supervisor stopped its broker at {utc(end.at)}:", details[1])
        return Notification("BROKER STOPPED", origin, details, fields)
    return Notification("repaired" if end.kind == "done" else "REPAIR FAILED", origin, details, fields)


def slow_disk(event: Event, origin: Origin) -> Notification:
    """Return the notification for an event in which a member reports that its disk is slow."""
    details = (
        f"{_prose(event.text)}. Seen at {utc(event.at)}.",
        "DO    check the load on that disk: it delays confirms whenever another member is away",
    )
    fields = {"event": "slow_disk", "slow_disk": {"id": event.operation, "member": event.actor}}
    return Notification("WARNING slow disk", origin, details, fields)


def queue_deleted(event: Event, origin: Origin) -> Notification:
    """Return the notification for an event that names defined queues which were deleted."""
    details = (
        f"Seen at {utc(event.at)}: {_prose(event.text)}",
        "DO    have the lost messages published again. To remove a queue for good, take it out of the definitions",
    )
    fields = {"event": "queue_deleted", "queue_deleted": {"id": event.operation}}
    return Notification("QUEUE DELETED", origin, details, fields)


def large_loss(event: Event, origin: Origin) -> Notification:
    """Return the notification of a large purge or deletion, with the command that restores it if there is one."""
    advice = restoring(event) or "if that was a mistake, restore a backup, or have the messages published again"
    details = (
        f"At {utc(event.losses[0].at)}: {_prose(in_words([event], names_clients=True))}",
        *_do_lines([advice_for(origin.shell, advice)]),
    )
    fields = {"event": "large_loss", "large_loss": {"id": event.operation, "kind": event.kind}}
    return Notification("MESSAGES DISCARDED", origin, details, fields)


def risk_news(kind: RiskKind, risk: Risk | None, origin: Origin) -> Notification:
    """Return the notification of a risk, such as an expiring certificate, or the all-clear if `risk` is None."""
    title = _RISK_TITLES[kind]
    fields = {"event": "risk" if risk else "risk_ended", "risk": {"kind": kind.value}}
    if risk is None:
        return Notification(f"warning ended: {title}", origin, ("Nothing more needs to be done about it.",), fields)
    details = (f"WARN  {_prose(risk.text)}", *_do_lines([advice_for(origin.shell, risk.do)]))
    return Notification(f"WARNING {title}", origin, details, fields)


def trial(origin: Origin) -> Notification:
    """Return the test notification, with which an operator checks that notifications arrive."""
    details = ("This is a test. You are notified here when the verdict changes, and when a warning begins or ends.",)
    return Notification("test notification", origin, details, {"event": "test"})


def _do_lines(advice: Sequence[str]) -> list[str]:
    """Format advice as the escaped lines of a DO block, with one action to a line."""
    return step_lines("DO    ", [[_inert(line) for line in step] for step in split_steps(advice)])


def _inert(line: StepLine) -> StepLine:
    """Escape one line of advice, as a command or as prose."""
    if line.kind is LineKind.COMMAND:
        return replace(line, text=_command(line.text))
    return replace(line, text=_prose(line.text))


def _prose(text: str) -> str:
    """Make text printable, and write each character that a chat would act on as a hexadecimal escape."""
    return _escaped(printable(text), "\\x{:02x}")


def _command(text: str) -> str:
    """Escape the characters of a shell command that a chat would act on, without changing what the command means."""
    # Each becomes an octal escape, which works only inside $'...'. How to get there depends on whether the
    # character is inside $'...' already, inside '...', or unquoted. The first character of its part tells which.
    forms = {"$": "\\{:03o}", "'": "'$'\\{:03o}''"}
    return _SHELL_PART.sub(lambda part: _escaped(part[0], forms.get(part[0][0], "$'\\{:03o}'")), text)


def _escaped(text: str, form: str) -> str:
    """Replace each character that a chat would act on with its code point, formatted by the template `form`."""
    return _ACTIVE.sub(lambda match: form.format(ord(match[0])), text)
