"""Renders two sections of the status page: the warnings, and each member's *room*, meaning free disk and memory.

Small SVG line charts show a queue's backlog, and a member's room. The vertical axis always starts at zero. A chart is
stretched to any width, which would distort text, so its labels are HTML outside the SVG. `Points` are pairs of a Unix
time and a value, oldest first.
"""

from html import escape

from rmqcluster.base.amounts import plural, size_in_words
from rmqcluster.base.commands import STATUS, Shell
from rmqcluster.cluster.core.workload.report import (
    Gauge,
    MemberGauges,
    Points,
    RemedyStep,
    WorkloadReport,
    WorkloadWarning,
)
from rmqcluster.cluster.status.format import NAME_CHARACTERS, clock, duration, name, shown
from rmqcluster.cluster.status.model import Status
from rmqcluster.cluster.status.warnings import blamed_queues, gap_line, gaps, omitted_line, since_words
from rmqcluster.supervisor.api.page.words import where_hint

HEADROOM = 1.15  # the top of a chart, as a multiple of its highest value or limit
SECONDS_MIN = 120.0  # the shortest time between the left edge and the newest value
FORECAST_SPANS = 3  # the forecast is at most this many times as wide as the history


def warnings_section(status: Status, where: str, *, names_clients: bool) -> str:
    """Return the section with the current warnings, and with the checks that could not be made.

    `where` is the sentence that says where to type commands. If `names_clients` is false, a hint says how to see the
    accounts and addresses that were left out.
    """
    report = status.workload
    shell = status.operator_shell
    warnings = report.warnings if report else ()
    parts = [_warning(warning, shell, where) for warning in warnings]
    if warnings and not names_clients:
        command = f"<code>{escape(STATUS.written_for(shell))}</code>"
        parts.append(
            f'<p class="where">Without a login, accounts and addresses are left out. To see them: {command}</p>'
        )
    if report and report.omitted:
        parts.append(f"<p>{omitted_line(report)}</p>")
    parts += [f'<p class="unknown"><i aria-hidden="true">?</i> {escape(gap_line(gap))}</p>' for gap in gaps(report)]
    content = "".join(parts) or "<p>none</p>"
    return f'<section id="warnings" aria-labelledby="a"><h2 id="a">Warnings</h2>{content}</section>'


def _warning(warning: WorkloadWarning, shell: Shell, where: str) -> str:
    """Return one warning with its culprit, its folded remedy and, if it has one, the chart of a queue's backlog."""
    culprit = f"<p><b>{escape(warning.culprit)}</b></p>" if warning.culprit else ""
    steps = "".join(_step(step, shell) for step in warning.remedy)
    key = escape(shown(f"{warning.kind} {warning.id}"))
    hint = where_hint(steps, where) if any(step.command for step in warning.remedy) else ""
    remedy = f'<details data-key="remedy {key}"><summary>What to do</summary><ul>{steps}</ul>{hint}</details>'
    chart = ""
    if warning.backlog and (queues := blamed_queues(warning)):
        chart = backlog_chart(shown(f"{queues[0].vhost} {queues[0].name}", NAME_CHARACTERS), warning.backlog)
    return (
        f'<article data-key="{key}"><div><h3><i aria-hidden="true">!</i> {warning.kind} '
        f"<small>{since_words(warning)}</small></h3>"
        f"<p>{escape(warning.text)}</p>{culprit}{remedy if steps else ''}</div>{chart}</article>"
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


class _Plot:
    """The scales of one chart. Coordinates are percentages of the drawing, from its upper left corner.

    The scales leave room for a horizontal line at `limit`, and for a forecast of `seconds_ahead`.
    """

    def __init__(self, points: Points, limit: int = 0, seconds_ahead: float = 0.0) -> None:
        newest_at = points[-1][0]
        span = max(SECONDS_MIN, newest_at - points[0][0])
        self._points = points
        self._begin = newest_at - span
        self._end = newest_at + min(seconds_ahead, FORECAST_SPANS * span)
        self._top = HEADROOM * max(1, limit, *(value for _, value in points))

    def y(self, value: float) -> str:
        return f"{100 * (1 - value / self._top):.1f}"

    def place(self, at: float, value: float) -> str:
        """Return the coordinates of a value at a time, as "x,y" for an SVG path."""
        return f"{100 * (at - self._begin) / (self._end - self._begin):.1f},{self.y(value)}"

    def figure(self, caption: str, description: str, marks: str = "", outlook: str = "") -> str:
        """Return the chart as an HTML figure.

        `marks` is more SVG to draw behind the line, and `outlook` is shown below, between the two times. These and the
        `caption` are markup. `description` is plain text for screen readers.
        """
        line = " ".join(self.place(*point) for point in self._points)
        return (
            f"<figure><figcaption>{caption}</figcaption>"
            f'<svg viewBox="0 0 100 100" preserveAspectRatio="none" role="img" aria-label="{escape(description)}">'
            f'{marks}<path class="measured" d="M{line}"/><path class="newest" d="M{self.place(*self._points[-1])}h0"/>'
            '</svg><div class="times">'
            f"<span>{clock(self._begin)[:5]}</span>{outlook}<span>{clock(self._end)[:5]}</span></div></figure>"
        )


def backlog_chart(queue: str, points: Points) -> str:
    """Return the chart of how many messages a queue has held over time."""
    first_at, first = points[0]
    newest_at, newest = points[-1]
    description = f"from {first:,} at {clock(first_at)} to {newest:,} at {clock(newest_at)}"
    return _Plot(points).figure(f"<b>{newest:,}</b> {plural(newest, 'message')} in {escape(queue)}", description)


def gauge_chart(title: str, gauge: Gauge | None, at: float, *, alarm_is_below: bool) -> str:
    """Return the chart of a member's free disk space or memory, with its alarm limit and any forecast of an alarm.

    `at` is when the gauge's value was measured. `alarm_is_below` says that the alarm is raised when the value falls to
    the limit, as for disk space, and not when it rises to it.
    """
    if gauge is None:
        return f'<p class="unknown">{title}: unknown</p>'
    points = (*(point for point in gauge.history if point[0] < int(at)), (int(at), gauge.value))
    plot = _Plot(points, gauge.limit, gauge.alarm_seconds or 0.0)
    limit_line = f"M0,{plot.y(gauge.limit)}H100"
    marks = (
        f'<path class="beyond" d="{limit_line}V{100 if alarm_is_below else 0}H0z"/>'
        f'<path class="limit" d="{limit_line}"/>'
    )
    caption = f"{title} <b>{size_in_words(gauge.value)}</b>, limit {size_in_words(gauge.limit)}"
    outlook = ""
    is_at_limit = gauge.value <= gauge.limit if alarm_is_below else gauge.value >= gauge.limit
    if is_at_limit:
        outlook = '<strong class="unavailable">limit reached</strong>'
    elif gauge.alarm_seconds is not None:
        outlook = f'<strong class="degraded">alarm in {duration(gauge.alarm_seconds)}</strong>'
        alarm_point = plot.place(int(at) + gauge.alarm_seconds, gauge.limit)
        marks += f'<path class="forecast" d="M{plot.place(*points[-1])} {alarm_point}"/>'
    return plot.figure(caption, f"it was {size_in_words(points[0][1])} at {clock(points[0][0])}", marks, outlook)
