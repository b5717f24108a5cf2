"""Warnings about the workload, as lines for people and as JSON."""

from dataclasses import asdict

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
_BLAME_NO_QUEUE = frozenset({WarningKind.RESOURCES, WarningKind.CONNECTIONS, WarningKind.LINK, WarningKind.REFUSED})


def total(report: WorkloadReport | None) -> int | None:
    """None if there is no warning, but not everything could be checked."""
    count = len(report.warnings) + report.omitted if report else 0
    return count if count or not gaps(report) else None


def counted(report: WorkloadReport | None) -> str:
    """`2 warnings`; "" if there is none."""
    count = total(report)
    return f"{count} warning{'s' * (count > 1)}" if count else ""


def summary_line(report: WorkloadReport | None, shell: Shell) -> str:
    """For commands that do not show the warnings themselves; "" if there is none."""
    if report is None or not report.warnings:
        return ""
    kinds = ", ".join(dict.fromkeys(warning.kind for warning in report.warnings))
    return f"warnings: {total(report)} ({kinds}). See: {STATUS.written_for(shell)}"


def needs_attention(report: WorkloadReport | None) -> bool:
    """There is a warning, or no kind could be checked in full, as with a silent member or a broker before 3.13."""
    return report is None or bool(total(report)) or all(report.count(kind) is None for kind in WarningKind)


def blamed_queues(warning: WorkloadWarning) -> tuple[Subject, ...]:
    return (warning.subject,) if warning.subject.type is SubjectType.QUEUE else warning.queues


def kinds_of_queue(report: WorkloadReport | None, vhost: str, name: str) -> list[WarningKind]:
    queue, warnings = Subject(SubjectType.QUEUE, vhost, name), report.warnings if report else ()
    return list(dict.fromkeys(warning.kind for warning in warnings if queue in blamed_queues(warning)))


def covers_queues(report: WorkloadReport | None) -> bool:
    """Is a queue that no warning blames known to be fine?"""
    unchecked = {kind for gap in gaps(report) for kind in gap.kinds}
    return report is not None and not report.omitted and unchecked <= _BLAME_NO_QUEUE


def gaps(report: WorkloadReport | None) -> tuple[Unchecked, ...]:
    return report.unchecked if report else (NO_REPORT,)


def gap_line(gap: Unchecked) -> str:
    kinds = "any warning" if len(gap.kinds) == len(WarningKind) else ", ".join(gap.kinds)
    return f"not checked for {kinds}: {gap.reason}"


def omitted_line(report: WorkloadReport) -> str:
    return f"{report.omitted} more of the same kinds are shown when these have ended"


def since_words(warning: WorkloadWarning) -> str:
    if warning.ends_at is not None:
        return f"since {utc(warning.since)}, has stopped, and ends by {clock(warning.ends_at)} unless it returns"
    return f"since {utc(warning.since)}{'' if warning.confirmed else ', not confirmed at present'}"


def warning_lines(warning: WorkloadWarning, shell: Shell) -> list[str]:
    """What can be pasted has a line of its own."""
    lines = [f"WARNING {warning.kind}, {since_words(warning)}", f"  {warning.text}"]
    if warning.culprit:
        lines.append(f"  {warning.culprit}")
    for step in warning.remedy:
        paste = step.to_paste(shell)
        lines += [f"  - {step.text}:", f"      {paste}"] if paste else [f"  - {step.text}."]
    return lines


def warnings_text(report: WorkloadReport | None, shell: Shell) -> str:
    """A paragraph for each warning, and one for what is missing; "" if everything was checked and is fine."""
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
    """The fields that they add to the status."""
    return {
        "warnings": [warning_json(warning, shell) for warning in report.warnings] if report else None,
        "warnings_omitted": report.omitted if report else 0,
        "unchecked": [gap_json(gap) for gap in gaps(report)],
    }
