"""The small SVG line charts of the status page: a queue's backlog, and a member's free disk space or memory.

The vertical axis always starts at zero. A chart is stretched to any width, which would distort text, so its labels are
HTML outside the SVG. `Points` are pairs of a Unix time and a value, oldest first.
"""

from html import escape

from rmqcluster.base.amounts import plural, size_in_words
from rmqcluster.cluster.core.workload.report import Gauge, Points
from rmqcluster.cluster.status.format import clock, duration

HEADROOM = 1.15  # the top of a chart, as a multiple of its highest value or limit
SECONDS_MIN = 120.0  # the shortest time between the left edge and the newest value
FORECAST_SPANS = 3  # the forecast is at most this many times as wide as the history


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
