"""The steps of `promote`, which lets a closed site serve. Each may be interrupted, and the command typed again."""

import math
import secrets
from collections.abc import Callable
from dataclasses import replace

from rmqcluster.backups import taking
from rmqcluster.backups.deciding.choosing import refusal
from rmqcluster.backups.deciding.terms import Tenure
from rmqcluster.backups.model.contents import BACKUP_PARAMETER, is_restored_from
from rmqcluster.backups.model.summary import PointSummary
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.restoring import restore_mark
from rmqcluster.backups.sites import gate, mirroring
from rmqcluster.backups.sites.board import SiteBoard
from rmqcluster.backups.storing.points.point import Point
from rmqcluster.base.commands import STATUS, Command
from rmqcluster.base.retry import Retry
from rmqcluster.cluster.core.points import REQUEST_PARAMETER
from rmqcluster.cluster.core.sites import SiteRole, SiteState
from rmqcluster.destinations.storage import StorageFailed
from rmqcluster.errors import Busy, OperationRefused

POLL_SECONDS = 0.5
_PROMOTE = Command("promote")


def wake_service(site: BackupSite) -> None:
    """Have the backup service take its next step now."""
    site.ask("declare", {"global_parameters": [{"name": REQUEST_PARAMETER, "value": secrets.token_hex(16)}]})


class Promotion:
    """Methods raise RmqclusterError."""

    def __init__(self, site: BackupSite, board: SiteBoard) -> None:
        self._site = site
        self._board = board
        self.state: SiteState = gate.state_of(site)
        self.own_ids = site.contents().own_ids
        self.tenure: Tenure = board.look().tenure

    @property
    def role(self) -> str:
        """The site's role. A promotion that was interrupted before it had got its term counts as not begun."""
        return (
            SiteRole.STANDBY if self.state.role == SiteRole.PROMOTING and not self._has_claimed() else self.state.role
        )

    @property
    def is_handed(self) -> bool:
        """Whether the other site has released the destination, and so will delete its data once this one serves."""
        before = self.tenure.term_after(self.state.term - 1) if self.role == SiteRole.PROMOTING else None
        return (self.role == SiteRole.STANDBY and self.tenure.is_released) or (before is not None and not before.holder)

    @property
    def point(self) -> PointSummary:
        """The point that would be restored now. Raises OperationRefused if there is none."""
        if (point := self.tenure.current_point) is None:
            raise refusal(f"there is no restore point in {self._board.repository}")
        return point

    @property
    def is_contested(self) -> bool:
        """Whether another site has taken the destination and has made no point yet, so that it may open soon."""
        return bool(self.tenure.holder) and self.tenure.holder not in self.own_ids and not self.tenure.later_points

    def sees_new_point(self, seconds: float) -> bool:
        """Wait so long, and tell whether another site has made a point meanwhile. A release ends the wait."""
        known = self.tenure.highest_point

        def has_news() -> bool:
            self.tenure = self._board.look().tenure
            return self.tenure.is_released or any(point.number > known for point in self.tenure.later_points)

        return Retry(seconds, 4 * POLL_SECONDS).until(has_news) and not self.tenure.is_released

    def await_release(self, failed: Callable[[Exception], object]) -> None:
        """Wait until the other site's operator hands over. `failed` gets each error of the destination."""
        retry = Retry(math.inf, POLL_SECONDS, (StorageFailed,))
        self.tenure = retry.until(lambda: retry.call(self._board.look, failed).tenure, lambda each: each.is_released)

    def claim(self) -> None:
        """Take the destination for a standby, with the newest point. The operator has agreed to the last `tenure`."""
        agreed = self.tenure
        record = self._site.contents().parameter(BACKUP_PARAMETER)
        taking.record(self._site, {name: record[name] for name in record.keys() - {"continues", "tasks_of"}})
        self.state = gate.become(self._site, self.state, SiteRole.PROMOTING, term=agreed.highest_term)
        self.tenure = self._board.look().tenure
        term = replace(self.tenure.next_term(self.own_ids, self.point.number), number=agreed.highest_term + 1)
        if not self._board.claim(term):
            self.state = gate.become(self._site, self.state, SiteRole.STANDBY)
            raise Busy(
                "the other site has just taken or released the destination. Nothing was changed; type this again"
            )

    def complete(self, restore: Callable[[Point], None]) -> None:
        """Restore the point of this site's term, unless that is done, and admit applications."""
        self._require_holder()
        term = self.tenure.term_after(self.state.term)
        assert term is not None
        assert term.point is not None
        point = self._board.repository.point(term.point)
        if is_restored_from(self._site.contents(), point.manifest.cluster_id):
            restore_mark.release_all(self._site)
        else:
            mirroring.remove_surplus(self._site, point, SiteRole.PROMOTING)
            restore(point)
        self._require_holder()
        self._board.forget_standby()
        self._open()

    def resume(self) -> None:
        """Take the destination for a site that has kept its data, and admit applications."""
        if not self._board.claim(self.tenure.next_term(self.own_ids, None)):
            raise Busy("the other site has just taken the destination. Nothing was changed; type this again")
        try:
            self._open()
        except Busy:  # The service has seen the term first.
            if gate.state_of(self._site).role != SiteRole.SERVING:
                raise

    def give_up(self) -> None:
        """End an interrupted promotion. Raises OperationRefused while it has the destination."""
        if self.role == SiteRole.PROMOTING and self.tenure.holder in self.own_ids:
            raise refusal(
                f"this site has taken the destination. Finish that, or let the other site serve again:  {_PROMOTE}"
            )
        gate.become(self._site, self.state, SiteRole.STANDBY if self.role == SiteRole.STANDBY else SiteRole.EMPTYING)
        wake_service(self._site)

    def _has_claimed(self) -> bool:
        """Tell whether an interrupted promotion has got its term. If that cannot be read, the answer is yes."""
        term = self.tenure.term_after(self.state.term)
        return self.tenure.highest_term > self.state.term if term is None else term.holder in self.own_ids

    def _require_holder(self) -> None:
        """Give the promotion up if the destination is another site's again. All that it has restored is a copy."""
        self.tenure = self._board.look().tenure
        if self.tenure.holder not in self.own_ids or self.tenure.highest_term != self.state.term + 1:
            gate.become(self._site, self.state, SiteRole.EMPTYING)
            raise OperationRefused(
                f"the other site has taken the destination back, so this one becomes the standby again. See:  {STATUS}"
            )

    def _open(self) -> None:
        self.state = gate.become(self._site, self.state, SiteRole.SERVING, asks=True, remainder="")
        wake_service(self._site)
