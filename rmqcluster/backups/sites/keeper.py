"""What the backup service does for its site's role, before and after each point. See `cluster/core/sites.py`.

Each step follows from the site's state and the destination alone, so the service may be killed at any moment.
"""

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from rmqcluster.backups.deciding.rules import detail
from rmqcluster.backups.deciding.terms import Term, losses_of_hand_over
from rmqcluster.backups.message_saving import schedulers_queues
from rmqcluster.backups.model.contents import Inventory
from rmqcluster.backups.model.summary import PointSummary
from rmqcluster.backups.reading.connection import Brokers
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.sites import gate, remainders
from rmqcluster.backups.sites.board import BoardView, SiteBoard
from rmqcluster.backups.sites.following import Follower
from rmqcluster.broker.definitions.desired import PARAMETER
from rmqcluster.cluster.core.sites import SiteReading, SiteRole, SiteState, StandbyNews
from rmqcluster.cluster.status.backups import gap_words
from rmqcluster.errors import RmqclusterError

PAIRED_SECONDS = 10.0  # between two points while a standby follows
CLOSED_SECONDS = 4.0  # between two steps of a site that makes no points
CHANGING_SECONDS = 0.0  # the same while applications or an operator wait
DRAINING_STEPS = 5  # for so many, a leaving site lets its scheduler store the last results

log = logging.getLogger("backup")


class SiteStep(NamedTuple):
    """What the service is to do next."""

    state: SiteState
    view: BoardView | None = None  # given if a point is due at a destination that sites can share
    standby: StandbyNews | None = None
    pause_seconds: float | None = None  # None for the usual interval

    @property
    def is_point_due(self) -> bool:
        return self.view is not None or self.pause_seconds is None


class SiteKeeper:
    """Keep one for a whole turn. Methods raise RmqclusterError."""

    def __init__(
        self,
        board: SiteBoard,
        site: BackupSite,
        brokers: Callable[[], Brokers],
        database: Callable[[], str | None],
        monotonic: Callable[[], float],
    ) -> None:
        self._board = board
        self._site = site
        self._brokers = brokers
        self._database = database
        self._monotonic = monotonic
        self._follower: Follower | None = None
        self._closed_serial = -1  # that of the state in which the task database was closed
        self._draining_steps = 0

    def step(self, reading: SiteReading, running: Inventory, *, has_written: bool) -> SiteStep:
        """Do what the role demands. `has_written` says that the cluster remembers a point at this destination."""
        state = reading.state
        if state.role != SiteRole.STANDBY:
            self._follower = None
        if state.role == SiteRole.SERVING:
            return self._serve(reading, running, has_written=has_written)
        if state.role == SiteRole.LEAVING:
            return self._leave(reading, running)
        if state.role == SiteRole.PROMOTING:  # The command works, and will ask for the first point.
            return SiteStep(state, pause_seconds=CLOSED_SECONDS)
        with suppress(RmqclusterError):  # A database that is away takes no tasks either.
            self._close_database(state)
        if state.role == SiteRole.RETURNING:
            return self._return(state, running)
        if state.role == SiteRole.EMPTYING:
            return self._empty(state)
        if state.role == SiteRole.STANDBY and running.parameter(PARAMETER).get("stamp"):  # It has its own accounts.
            self._follower = self._follower or Follower(self._board, self._site, self._monotonic)
            return SiteStep(state, None, self._follower.step(self._board.look()), CLOSED_SECONDS)
        return SiteStep(state, pause_seconds=PAIRED_SECONDS if state.role == SiteRole.REPLACED else CLOSED_SECONDS)

    def step_alone(self, reading: SiteReading) -> SiteStep:
        """Take the step of a cluster with local points, which no other site can replace."""
        state = reading.state
        return SiteStep(gate.become(self._site, state, SiteRole(state.role), asks=False) if state.asks else state)

    def after_point(self, state: SiteState, view: BoardView, point: PointSummary) -> str:
        """Release the destination after a leaving site's point, or restore what a replaced site has sent on.

        Returns why the latter has failed, or "".
        """
        if state.role == SiteRole.LEAVING:
            if gaps := losses_of_hand_over(point):
                self._stay(state, self._site.contents(), f"the last point lacks {', and '.join(map(gap_words, gaps))}")
            elif self._board.claim(Term(state.term + 1, "", point.cluster_id, point.number, point.number)):
                log.info("point %d is the last; the other site may take over", point.number)
        for name in remainders.unreceived(view) if state.role == SiteRole.SERVING else ():
            try:
                contents = remainders.receive(self._board, name, self._site, self._database())
                log.info("the replaced site has sent on %s", contents)
            except RmqclusterError as error:
                return detail(f"what it sends on cannot be restored: {error}")
        return ""

    def _serve(self, reading: SiteReading, running: Inventory, *, has_written: bool) -> SiteStep:
        state = reading.state
        try:
            view = self._board.look()
            if view.tenure.has_replaced(running.own_ids, has_written=has_written):
                return self._become(state, SiteRole.REPLACED)
        finally:  # A gate that has closed stays so, and one that cannot be told must open.
            if reading.is_asking:
                self._site.ask("admit", None)
        if view.tenure.holder in ("", *running.own_ids) and not state.asks:  # even before its first point
            state = gate.become(self._site, state, SiteRole.SERVING, asks=True)
        if view.tenure.terms or any(point.cluster_id not in running.own_ids for point in view.tenure.points):
            with suppress(RmqclusterError):  # The point names a database that is away.
                self._set_database(is_closed=False)
        standby = self._board.standby(view) if view.tenure.holder in running.own_ids else None
        return SiteStep(state, view, standby, PAIRED_SECONDS if standby else None)

    def _leave(self, reading: SiteReading, running: Inventory) -> SiteStep:
        state, view = reading.state, self._board.look()
        tenure, release = view.tenure, view.tenure.term_after(reading.state.term)
        if tenure.is_handed_over(state.term) and release and release.previous in running.own_ids:
            return self._become(state, SiteRole.EMPTYING)
        if tenure.holder in running.own_ids and tenure.highest_term > state.term:  # A command has taken it back.
            return self._become(state, SiteRole.SERVING, "it was taken back")
        is_awaited = release is not None and not release.holder and tenure.highest_term <= state.term + 2
        if is_awaited and not tenure.later_points:
            return SiteStep(state, pause_seconds=CLOSED_SECONDS)
        if tenure.holder not in running.own_ids or tenure.highest_term > state.term:
            return self._become(state, SiteRole.REPLACED)
        if not reading.is_quiet or self._is_draining(running):
            return SiteStep(state, pause_seconds=CHANGING_SECONDS)
        try:
            self._set_database(is_closed=True)
        except RmqclusterError as error:
            self._stay(state, running, f"the task database cannot be closed: {error}")
            return SiteStep(state, pause_seconds=CHANGING_SECONDS)
        self._draining_steps = 0
        return SiteStep(state, view, pause_seconds=CHANGING_SECONDS)

    def _is_draining(self, running: Inventory) -> bool:
        """Tell whether a scheduler has results to store. No point has them, so their tasks would run again."""
        inboxes = {key for key in schedulers_queues(running) if key[1] == "scheduler.inbox"}
        self._draining_steps += 1
        if not inboxes or self._draining_steps > DRAINING_STEPS:
            return False
        queues = self._site.survey(running.version).queues
        return any(queues[key].messages for key in inboxes & queues.keys())

    def _stay(self, state: SiteState, running: Inventory, reason: str) -> None:
        """End a hand-over that would lose something. The term keeps out a release that is still on its way."""
        tenure = self._board.look().tenure
        if tenure.highest_term == state.term and self._board.claim(tenure.next_term(running.own_ids, None)):
            self._become(state, SiteRole.SERVING, reason)

    def _return(self, state: SiteState, running: Inventory) -> SiteStep:
        view = self._board.look()
        if (contents := remainders.receipt(self._board, view, state.remainder)) is not None:
            return self._become(state, SiteRole.EMPTYING, f"the serving site has got {contents}")
        if state.remainder not in remainders.unreceived(view):
            self._set_database(is_closed=True)
            base = remainders.restored_point(self._board.repository, view.tenure, running.own_ids)
            remainders.send(self._board, state.remainder, self._brokers(), running, base, self._database())
        return SiteStep(state, pause_seconds=CLOSED_SECONDS)

    def _empty(self, state: SiteState) -> SiteStep:
        self._site.ask("empty", SiteRole.EMPTYING)
        if (address := self._database()) is not None:
            from rmqcluster.backups.sites import task_database  # psycopg is loaded only for a cluster that has tasks.

            task_database.empty(address)
        if state.remainder:
            remainders.remove(self._board, state.remainder)
        return self._become(replace(state, remainder=""), SiteRole.STANDBY, state.outcome)

    def _become(self, state: SiteState, role: SiteRole, outcome: str = "") -> SiteStep:
        changed = gate.become(self._site, state, role, outcome=detail(outcome))
        log.info("this site's role is now: %s%s", role, f" ({outcome})" if outcome else "")
        return SiteStep(changed, pause_seconds=CHANGING_SECONDS)

    def _close_database(self, state: SiteState) -> None:
        """Close it once for each role. A successor that was restored onto the same database opens it again."""
        if self._closed_serial != state.serial and self._set_database(is_closed=True):
            self._closed_serial = state.serial

    def _set_database(self, *, is_closed: bool) -> bool:
        if (address := self._database()) is None:
            return False
        from rmqcluster.backups.sites import task_database

        return task_database.set_closed(address, is_closed=is_closed)
