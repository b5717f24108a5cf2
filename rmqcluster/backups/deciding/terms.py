"""Decides which of the sites that share a destination may serve. Pure.

A *term* is an object at the destination that names that site. Terms are numbered, and written by put-if-absent, so of
two sites that want the next one, only one gets it. A site closes before it *releases* the destination, with a term that
has no holder. It opens only after it has got a term.

A site that was restored with `--take-over` writes no term. It shows by its points.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from rmqcluster.backups.model.summary import PointSummary
from rmqcluster.cluster.core.points import Gap, GapKind

WATCH_SECONDS_MIN, WATCH_SECONDS_MAX = 15.0, 120.0
# What a point may lack in a hand-over, since the other site has its own or it holds no message.
_HARMLESS_GAPS = (GapKind.OTHER_TABLES, GapKind.DIRECTORY, GapKind.SETUP)


@dataclass(frozen=True, slots=True)
class Term:
    number: int
    holder: str = ""  # a cluster's id, or "" for a release
    previous: str = ""  # that of the cluster which had the destination until then, unless it is the same
    point: int | None = None  # the point that is restored; None if the holder goes on with its own data
    after: int = 0  # the highest number of a point at that time


@dataclass(frozen=True, slots=True)
class Tenure:
    """What a destination shows of who has it."""

    terms: Sequence[Term]  # by their numbers
    points: Sequence[PointSummary]
    highest_term: int = 0  # This and the next count objects that cannot be read, too.
    highest_point: int = 0

    @property
    def later_points(self) -> Sequence[PointSummary]:
        """The points of the last term. The previous holder may have finished one unawares, which does not count."""
        if not self.terms:
            return self.points
        term = self.terms[-1]
        return [point for point in self.points if point.number > term.after and point.cluster_id != term.previous]

    @property
    def holder(self) -> str:
        """The id of the cluster that may serve, or "" if none may or the destination is blank."""
        if later := self.later_points:
            return later[-1].cluster_id
        return self.terms[-1].holder if self.terms else ""

    @property
    def is_released(self) -> bool:
        return bool(self.terms) and not self.holder

    @property
    def current_point(self) -> PointSummary | None:
        """The point that a standby follows, and would restore."""
        if later := self.later_points:
            return later[-1]
        named = [point for point in self.points if self.terms and point.number == self.terms[-1].point]
        return next(reversed(named or self.points), None)

    def has_replaced(self, own_ids: Collection[str], *, has_written: bool) -> bool:
        """Tell whether this cluster has had the destination, and has lost it. A copy has never had it.

        `has_written` says that it remembers a point there, which may have expired.
        """
        holders = (*(term.holder for term in self.terms), *(point.cluster_id for point in self.points))
        has_had_it = has_written or any(holder in own_ids for holder in holders)
        return has_had_it and bool(self.holder or self.is_released) and self.holder not in own_ids

    def next_term(self, own_ids: Sequence[str], point: int | None) -> Term:
        """Return the term with which this cluster would take the destination."""
        previous = self.terms[-1].previous if self.is_released else self.holder
        previous = "" if previous in own_ids else previous
        return Term(self.highest_term + 1, own_ids[0], previous, point, self.highest_point)

    def term_after(self, number: int) -> Term | None:
        return next((term for term in self.terms if term.number == number + 1), None)

    def is_handed_over(self, number: int) -> bool:
        """Tell whether a site has restored the point of the release that follows this term, and serves or has."""
        release, claim = self.term_after(number), self.term_after(number + 1)
        if release is None or claim is None or release.holder or claim.point != release.point:
            return False
        return any(point.number > claim.after and point.cluster_id == claim.holder for point in self.points)

    def restored_point(self, own_ids: Collection[str]) -> int | None:
        """Return the number of this cluster's point from which its successor began, if a term says that."""
        own_numbers = {point.number for point in self.points if point.cluster_id in own_ids}
        for term in reversed(self.terms):
            if term.holder in own_ids or (term.holder and term.point is None):
                return None
            if term.holder and term.point in own_numbers:
                return term.point
        return None

    def seconds_to_watch(self, quiet_seconds: float) -> float:
        """Return how much longer a site that still runs may take for its next point, if none came for so long."""
        last = self.later_points[-2:]
        interval = last[1].running_seconds - last[0].running_seconds if len(last) == 2 else 60
        return max(0.0, min(max(1.5 * interval, WATCH_SECONDS_MIN), WATCH_SECONDS_MAX) - quiet_seconds)


def losses_of_hand_over(point: PointSummary) -> list[Gap]:
    """Return the gaps that forbid handing over with this point."""
    return [gap for gap in point.gaps if gap.kind not in _HARMLESS_GAPS]
