"""The words of notifications. Pure.

Slack wants `<` as an entity, which Mattermost shows literally in a code block. So whatever a chat would act on is
written as an escape of the language that it stands in, and a pasted command or row still means the same name.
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
from rmqcluster.cluster.status.model import Status
from rmqcluster.cluster.status.warnings import warning_json, warning_lines
from rmqcluster.supervisor.notify.conditions import condition_of

CHAT_CHARACTERS = 3700  # Slack splits a text at 4,000, and the second part would be outside of the code block
_SHORTENED = "(status has the rest)"
_RISK_TITLES = {
    RiskKind.CERTIFICATE: "certificate expires",
    RiskKind.CA: "CA expires",
    RiskKind.PUBLIC_CERTIFICATE: "public certificate expires",
    RiskKind.BACKUP: "backup overdue",
}
_ACTIVE = re.compile(
    r"<|`(?=`)|&(?=(?:amp|lt|gt);)|(?<!\w)@(?=(?:all|channel|everyone|here)\b)|(?:(?<=http)|(?<=https)):(?=//)"
    r"|\{(?=\{(?:DATE|TIME)\()",  # a card in Teams would show a date instead
    re.IGNORECASE,
)
_SHELL_PART = re.compile(r"""\$'[^']*'|'[^']*'|"'"|[\w@%+=:,./-]+""")  # as `shell_word` writes them


@dataclass(frozen=True, slots=True)
class Origin:
    """How a reader finds the cluster."""

    prefix: str
    node: str
    host: str
    shell: Shell
    where_to_type: str
    cluster_id: str | None = None


@dataclass(frozen=True, slots=True)
class Notification:
    summary: str  # has no name that a client chose, so it may go into a mail's header and the history
    origin: Origin
    details: tuple[str, ...]
    fields: Mapping[str, object]

    @property
    def title(self) -> str:
        return f"RabbitMQ cluster {self.origin.prefix} ({self.origin.host}): {self.summary}"

    @property
    def lines(self) -> tuple[str, ...]:
        return (*self.details, *self._footer())

    def ever_shorter(self) -> Iterator[tuple[str, ...]]:
        """`lines`, and then with one whole line of the details less each time."""
        yield self.lines
        footer = self._footer()
        for count in reversed(range(len(self.details))):
            yield (*self.details[:count], _SHORTENED, *footer)

    def as_json(self) -> dict[str, object]:
        origin, footer = self.origin, self._footer()
        room = CHAT_CHARACTERS - len("\n".join((self.title, *footer)))
        # Whole lines only: a command that was cut short could mean another queue.
        fitting = sum(length <= room for length in accumulate(len(line) + 1 for line in self.details))
        details = self.details if fitting == len(self.details) else (*self.details[:fitting], _SHORTENED)
        return {
            "text": "\n".join((self.title, "```", *details, *footer, "```")),
            **self.fields,
            "cluster": {"prefix": origin.prefix, "id": origin.cluster_id, "member": origin.node, "host": origin.host},
            "parse": "none",  # or Slack makes a link of a queue named like a domain
            "unfurl_links": False,
        }

    def _footer(self) -> tuple[str, ...]:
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
    remedy = tuple(
        replace(step, text=_prose(step.text), command=_command(step.command), row=_escaped(step.row, "\\u{:04x}"))
        for step in warning.remedy
    )
    inert = replace(warning, text=_prose(warning.text), culprit=_prose(warning.culprit), remedy=remedy)
    fields = {"event": "warning_began", "warning": warning_json(warning, origin.shell)}
    return Notification(f"WARNING {warning.kind}", origin, tuple(warning_lines(inert, origin.shell)), fields)


def warning_ended(warning: WorkloadWarning, origin: Origin) -> Notification:
    details = (
        f"ENDED {warning.kind}, which began at {utc(warning.since)}.",
        "It has stopped, or was marked as intended. It last said:",
        *(f"  {_prose(sentence)}" for sentence in (warning.text, warning.culprit) if sentence),
    )
    fields = {"event": "warning_ended", "warning": warning_json(warning, origin.shell)}
    return Notification(f"warning ended: {warning.kind}", origin, details, fields)


def verdict(status: Status, unix_seconds: float, origin: Origin, returned: Sequence[str] = ()) -> Notification:
    """`returned` are members that were away a moment ago. The status may show only their after-effects."""
    condition, (do, dont) = condition_of(status).shown, status.to_do
    details = (
        f"{_prose(status.headline)} Seen at {utc(unix_seconds)}.",
        *(f"  {_prose(reason)}" for reason in status.reasons),
        *(f"  {_prose(node)} was not seen to serve during part of the last minute, and is back" for node in returned),
        *list_lines("DON'T ", [_prose(advice) for advice in dont]),
        *_do_lines(do),
        *list_lines("NEXT  ", [_prose(step) for step in status.next]),
    )
    fields = {"event": "verdict", "verdict": status.verdict.value, "condition": condition.name.lower()}
    return Notification(condition.name.replace("_", " "), origin, details, fields)


def repair(end: Event, origin: Origin) -> Notification:
    details = (f"The monitor tried a repair, which ended at {utc(end.at)}:", f"  {_prose(end.text)}")
    fields = {"event": "repair", "repair": {"id": end.operation, "outcome": end.kind}}
    if end.kind == "kill":
        details = (f"A supervisor stopped its broker at {utc(end.at)}:", details[1])
        return Notification("BROKER STOPPED", origin, details, fields)
    return Notification("repaired" if end.kind == "done" else "REPAIR FAILED", origin, details, fields)


def slow_disk(event: Event, origin: Origin) -> Notification:
    details = (
        f"{_prose(event.text)}. Seen at {utc(event.at)}.",
        "DO    check the load on that disk: it delays confirms whenever another member is away",
    )
    fields = {"event": "slow_disk", "slow_disk": {"id": event.operation, "member": event.actor}}
    return Notification("WARNING slow disk", origin, details, fields)


def risk_news(kind: RiskKind, risk: Risk | None, origin: Origin) -> Notification:
    """Without a `risk`, it is the all-clear."""
    title = _RISK_TITLES[kind]
    fields = {"event": "risk" if risk else "risk_ended", "risk": {"kind": kind.value}}
    if risk is None:
        return Notification(f"warning ended: {title}", origin, ("Nothing more needs to be done about it.",), fields)
    details = (f"WARN  {_prose(risk.text)}", *_do_lines([advice_for(origin.shell, risk.do)]))
    return Notification(f"WARNING {title}", origin, details, fields)


def trial(origin: Origin) -> Notification:
    details = ("This is a test. You are notified here when the verdict changes, and when a warning begins or ends.",)
    return Notification("test notification", origin, details, {"event": "test"})


def _do_lines(advice: Sequence[str]) -> list[str]:
    return step_lines("DO    ", [[_inert(line) for line in step] for step in split_steps(advice)])


def _inert(line: StepLine) -> StepLine:
    if line.kind is LineKind.COMMAND:
        return replace(line, text=_command(line.text))
    return replace(line, text=_prose(line.text))


def _prose(text: str) -> str:
    return _escaped(printable(text), "\\x{:02x}")


def _command(text: str) -> str:
    forms = {"$": "\\{:03o}", "'": "'$'\\{:03o}''"}  # by the quotes around the character
    return _SHELL_PART.sub(lambda part: _escaped(part[0], forms.get(part[0][0], "$'\\{:03o}'")), text)


def _escaped(text: str, form: str) -> str:
    return _ACTIVE.sub(lambda active: form.format(ord(active[0])), text)
