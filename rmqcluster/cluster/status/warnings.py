"""Format the warnings about the workload, as lines for people and as JSON.

They come from the lease holder's `WorkloadReport`, which is None if there is none. A *gap* says which kinds of warning
could not be checked, and why.
"""

from dataclasses import asdict

from rmqcluster.base.amounts import quantity
from rmqcluster.base.commands import STATUS, Shell
from rmqcluster.cluster.core.workload.report import (
    Subject,
    SubjectType,
    Unchecked,
    WarningKind,
    WorkloadReport,
    WorkloadWarning,
)
from rmqcluster.cluster.status.format import clock, utc

NO_REPORT = Unchecked(tuple(WarningKind), "no member has reported on the workload yet, or Redis cannot be read")
# The kinds of warning that are never about a particular queue.
_BLAME_NO_QUEUE = frozenset({WarningKind.RESOURCES, WarningKind.CONNECTIONS, WarningKind.LINK, WarningKind.REFUSED})


def total(report: WorkloadReport | None) -> int | None:
    """Count the warnings, including omitted ones. Returns None if there is none, but not everything was checked."""
    count = len(report.warnings) + report.omitted if report else 0
    return count if count or not gaps(report) else None


def counted(report: WorkloadReport | None) -> str:
    """Return the number of warnings in words, such as `2 warnings`, or "" if there is none."""
    count = total(report)
    return quantity(count, "warning") if count else ""


def summary_line(report: WorkloadReport | None, shell: Shell) -> str:
    """Return one line about the warnings, for commands that do not show them in full, or "" if there is none."""
    if report is None or not report.warnings:
        return ""
    kinds = ", ".join(dict.fromkeys(warning.kind for warning in report.warnings))
    return f"warnings: {total(report)} ({kinds}). See: {STATUS.written_for(shell)}"


def needs_attention(report: WorkloadReport | None) -> bool:
    """Tell whether there is a warning, or no kind of warning could be checked in full.

    The latter happens with a silent member, or with a broker older than 3.13.
    """
    return report is None or bool(total(report)) or all(report.count(kind) is None for kind in WarningKind)


def blamed_queues(warning: WorkloadWarning) -> tuple[Subject, ...]:
    """Return the queues that a warning is about, or that it names as its cause."""
    return (warning.subject,) if warning.subject.type is SubjectType.QUEUE else warning.queues


def kinds_of_queue(report: WorkloadReport | None, vhost: str, name: str) -> list[WarningKind]:
    """Return the kinds of the warnings that blame this queue."""
    queue = Subject(SubjectType.QUEUE, vhost, name)
    warnings = report.warnings if report else ()
    return list(dict.fromkeys(warning.kind for warning in warnings if queue in blamed_queues(warning)))


def covers_queues(report: WorkloadReport | None) -> bool:
    """Tell whether the report is complete enough that a queue which no warning blames is known to be fine."""
    unchecked = {kind for gap in gaps(report) for kind in gap.kinds}
    return report is not None and not report.omitted and unchecked <= _BLAME_NO_QUEUE


def gaps(report: WorkloadReport | None) -> tuple[Unchecked, ...]:
    """Return what could not be checked. Without a report, that is everything."""
    return report.unchecked if report else (NO_REPORT,)


def gap_line(gap: Unchecked) -> str:
    """Say which kinds of warning could not be checked, and why."""
    kinds = "any warning" if len(gap.kinds) == len(WarningKind) else ", ".join(gap.kinds)
    return f"not checked for {kinds}: {gap.reason}"


def omitted_line(report: WorkloadReport) -> str:
    """Say how many warnings the report leaves out."""
    return f"{report.omitted} more of the same kinds are shown when these have ended"


def since_words(warning: WorkloadWarning) -> str:
    """Say since when a warning has been active, and whether it is about to end or is unconfirmed."""
    if warning.ends_at is not None:
        return f"since {utc(warning.since)}, has stopped, and ends by {clock(warning.ends_at)} unless it returns"
    return f"since {utc(warning.since)}{'' if warning.confirmed else ', not confirmed at present'}"


def warning_lines(warning: WorkloadWarning, shell: Shell) -> list[str]:
    """Return the lines of one warning with its remedy. Whatever can be pasted gets a line of its own."""
    lines = [f"WARNING {warning.kind}, {since_words(warning)}", f"  {warning.text}"]
    if warning.culprit:
        lines.append(f"  {warning.culprit}")
    for step in warning.remedy:
        to_paste = step.to_paste(shell)
        lines += [f"  - {step.text}:", f"      {to_paste}"] if to_paste else [f"  - {step.text}."]
    return lines


def warnings_text(report: WorkloadReport | None, shell: Shell) -> str:
    """Return a paragraph for each warning, and one for what was not checked, or "" if all is known to be fine."""
    paragraphs = [warning_lines(warning, shell) for warning in (report.warnings if report else ())]
    if report and report.omitted:
        paragraphs.append([omitted_line(report)])
    paragraphs.append([gap_line(gap) for gap in gaps(report)])
    return "\n\n".join("\n".join(lines) for lines in paragraphs if lines)


def warning_json(warning: WorkloadWarning, shell: Shell) -> dict[str, object]:
    return {
        "id": warning.id,
        "kind": warning.kind.value,
        "subject": asdict(warning.subject),
        "since": warning.since,
        "confirmed": warning.confirmed,
        "ends_at": warning.ends_at,
        "text": warning.text,
        "culprit": warning.culprit,
        "clients": [asdict(client) for client in warning.clients],
        "member": warning.member or None,
        "queues": [asdict(queue) for queue in warning.queues],
        "remedy": [
            {"text": step.text, "command": step.to_paste(shell) if step.command else None, "row": step.row or None}
            for step in warning.remedy
        ],
    }


def gap_json(gap: Unchecked) -> dict[str, object]:
    return {"kinds": list(gap.kinds), "reason": gap.reason}


def warnings_json(report: WorkloadReport | None, shell: Shell) -> dict[str, object]:
    """Return the fields that the warnings add to the JSON of `status` and `top`."""
    return {
        "warnings": [warning_json(warning, shell) for warning in report.warnings] if report else None,
        "warnings_omitted": report.omitted if report else 0,
        "unchecked": [gap_json(gap) for gap in gaps(report)],
    }
