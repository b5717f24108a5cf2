"""Renders two sections of the status page: the warnings, and each member's *room*, meaning free disk and memory.

Both sections are rendered even if they are empty. `page.js` updates the page by comparing elements by position, so a
section that came or went would make it clear the ones that follow.
"""

from html import escape

from rmqcluster.base.commands import STATUS, Shell
from rmqcluster.cluster.core.workload.report import MemberGauges, RemedyStep, WorkloadReport, WorkloadWarning
from rmqcluster.cluster.status.format import NAME_CHARACTERS, clock, name, shown
from rmqcluster.cluster.status.model import Status
from rmqcluster.cluster.status.warnings import blamed_queues, gap_line, gaps, omitted_line, since_words
from rmqcluster.supervisor.api.page.charts import backlog_chart, gauge_chart


def warnings_section(status: Status, where: str, *, names_clients: bool) -> str:
    """Return the section with the current warnings, and with the checks that could not be made.

    `where` is the sentence that says where to type commands. If `names_clients` is false, a hint says how to see the
    accounts and addresses that were left out.
    """
    report = status.workload
    shell = status.operator_shell
    warnings = report.warnings if report else ()
    parts = [_warning(warning, shell) for warning in warnings]
    hints = [escape(where)] if any(step.command for warning in warnings for step in warning.remedy) else []
    if warnings and not names_clients:
        command = escape(STATUS.written_for(shell))
        hints.append(f"Without a login, accounts and addresses are left out. To see them: <code>{command}</code>")
    parts += [f'<p class="where">{hint}</p>' for hint in hints]
    if report and report.omitted:
        parts.append(f"<p>{omitted_line(report)}</p>")
    parts += [f'<p class="unknown"><i aria-hidden="true">?</i> {escape(gap_line(gap))}</p>' for gap in gaps(report)]
    content = "".join(parts) or "<p>none</p>"
    return f'<section id="warnings" aria-labelledby="a"><h2 id="a">Warnings</h2>{content}</section>'


def _warning(warning: WorkloadWarning, shell: Shell) -> str:
    """Return one warning with its culprit, its remedy and, if it has one, the chart of a queue's backlog."""
    culprit = f"<p><b>{escape(warning.culprit)}</b></p>" if warning.culprit else ""
    steps = "".join(_step(step, shell) for step in warning.remedy)
    chart = ""
    if warning.backlog and (queues := blamed_queues(warning)):
        chart = backlog_chart(shown(f"{queues[0].vhost} {queues[0].name}", NAME_CHARACTERS), warning.backlog)
    return (
        f'<article><div><h3><i aria-hidden="true">!</i> {warning.kind} <small>{since_words(warning)}</small></h3>'
        f"<p>{escape(warning.text)}</p>{culprit}<ul>{steps}</ul></div>{chart}</article>"
    )


def _step(step: RemedyStep, shell: Shell) -> str:
    """Return one step of a remedy as a list item, with a copy button if it has a command or a row of definitions."""
    if not (text_to_paste := escape(step.to_paste(shell))):
        return f"<li>{escape(step.text)}.</li>"
    button = f'<button type="button" aria-label="copy {text_to_paste if step.command else "the row"}">copy</button>'
    return f'<li>{escape(step.text)}:<div class="paste"><code>{text_to_paste}</code>{button}</div></li>'


def warned_queues(report: WorkloadReport | None) -> str:
    """Return a line that says how many queues have a warning, or "" if none has.

    It goes below the list of queues with a problem, which comes from the broker and so includes no warnings.
    """
    count = len({queue for warning in (report.warnings if report else ()) for queue in blamed_queues(warning)})
    return f'<p>{count} with a <a href="#warnings">warning</a></p>' if count else ""


def room_section(status: Status) -> str:
    """Return the section with each member's charts of disk and memory. An unmeasured member is shown as unknown."""
    report = status.workload
    content = '<p class="unknown">unknown: there is no current measurement</p>'
    if report and report.members:
        gauges_by_node = {member.node: MemberGauges(member.node) for member in status.members}
        gauges_by_node |= {gauges.node: gauges for gauges in report.members}
        content = (
            f'<ul class="rooms">{"".join(_room(gauges, report.at) for gauges in gauges_by_node.values())}</ul>'
            f'<p class="where">Measured at {clock(report.at)}. In the shaded zone, an alarm blocks all publishers. '
            "A dashed line is the forecast at the present rate.</p>"
        )
    return f'<section id="room" aria-labelledby="r"><h2 id="r">Disk and memory</h2>{content}</section>'


def _room(gauges: MemberGauges, at: float) -> str:
    disk = gauge_chart("free disk", gauges.disk, at, alarm_is_below=True)
    memory = gauge_chart("memory", gauges.memory, at, alarm_is_below=False)
    return f"<li><b>{escape(name(gauges.node))}</b>{disk}{memory}</li>"
