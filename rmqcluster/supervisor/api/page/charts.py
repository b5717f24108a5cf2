"""Values over time, drawn from zero upwards. The drawing stretches to any width, so its words are outside of it."""

from html import escape

from rmqcluster.cluster.core.queues.room import size_in_words
from rmqcluster.cluster.core.workload.report import Gauge, Points
from rmqcluster.cluster.status.format import clock, duration

HEADROOM = 1.15  # above the highest value
SECONDS_MIN = 120.0  # from the left edge to the newest value
FORECAST_SPANS = 3  # the forecast is at most so many times wider than the history


class _Plot:
    """Places are percent of the drawing, from its upper left corner."""

    def __init__(self, points: Points, limit: int = 0, seconds_ahead: float = 0.0) -> None:
        newest_at = points[-1][0]
        span = max(SECONDS_MIN, newest_at - points[0][0])
        self._points = points
        self._begin, self._end = newest_at - span, newest_at + min(seconds_ahead, FORECAST_SPANS * span)
        self._top = HEADROOM * max(1, limit, *(value for _, value in points))

    def y(self, value: float) -> str:
        return f"{100 * (1 - value / self._top):.1f}"

    def place(self, at: float, value: float) -> str:
        return f"{100 * (at - self._begin) / (self._end - self._begin):.1f},{self.y(value)}"

    def figure(self, caption: str, description: str, marks: str = "", outlook: str = "") -> str:
        """All but the `description` are markup."""
        line = " ".join(self.place(*point) for point in self._points)
        return (
            f"<figure><figcaption>{caption}</figcaption>"
            f'<svg viewBox="0 0 100 100" preserveAspectRatio="none" role="img" aria-label="{escape(description)}">'
            f'{marks}<path class="measured" d="M{line}"/><path class="newest" d="M{self.place(*self._points[-1])}h0"/>'
            '</svg><div class="times">'
            f"<span>{clock(self._begin)[:5]}</span>{outlook}<span>{clock(self._end)[:5]}</span></div></figure>"
        )


def backlog_chart(queue: str, points: Points) -> str:
    (first_at, first), (newest_at, newest) = points[0], points[-1]
    description = f"from {first:,} at {clock(first_at)} to {newest:,} at {clock(newest_at)}"
    return _Plot(points).figure(f"<b>{newest:,}</b> message{'s' * (newest != 1)} in {escape(queue)}", description)


def gauge_chart(title: str, gauge: Gauge | None, at: float, *, alarm_is_below: bool) -> str:
    """`at` is when its value was measured."""
    if gauge is None:
        return f'<p class="unknown">{title}: unknown</p>'
    points = (*(point for point in gauge.history if point[0] < int(at)), (int(at), gauge.value))
    plot = _Plot(points, gauge.limit, gauge.alarm_seconds or 0.0)
    limit = f"M0,{plot.y(gauge.limit)}H100"
    marks = f'<path class="beyond" d="{limit}V{100 if alarm_is_below else 0}H0z"/><path class="limit" d="{limit}"/>'
    caption = f"{title} <b>{size_in_words(gauge.value)}</b>, limit {size_in_words(gauge.limit)}"
    outlook = ""
    if gauge.value <= gauge.limit if alarm_is_below else gauge.value >= gauge.limit:
        outlook = '<strong class="unavailable">limit reached</strong>'
    elif gauge.alarm_seconds is not None:
        outlook = f'<strong class="degraded">alarm in {duration(gauge.alarm_seconds)}</strong>'
        alarm = plot.place(int(at) + gauge.alarm_seconds, gauge.limit)
        marks += f'<path class="forecast" d="M{plot.place(*points[-1])} {alarm}"/>'
    return plot.figure(caption, f"it was {size_in_words(points[0][1])} at {clock(points[0][0])}", marks, outlook)
