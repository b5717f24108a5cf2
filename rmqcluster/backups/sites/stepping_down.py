"""The steps of `hand-over`, and of `standby` on a replaced site. The backup service does their work."""

import secrets
from collections.abc import Callable, Collection, Iterator

from rmqcluster.backups.deciding.choosing import refusal
from rmqcluster.backups.deciding.terms import Tenure, losses_of_hand_over
from rmqcluster.backups.model.batches import READABLE_TYPES
from rmqcluster.backups.model.contents import Inventory
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.sites import gate
from rmqcluster.backups.sites.board import BoardView, SiteBoard
from rmqcluster.backups.sites.promoting import POLL_SECONDS, Promotion, wake_service
from rmqcluster.base.amounts import quantity
from rmqcluster.base.commands import CONVERT, STATUS, Command
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import printable
from rmqcluster.cluster.core.points import GapKind
from rmqcluster.cluster.core.sites import SiteRole, SiteState
from rmqcluster.cluster.status.backups import gap_words
from rmqcluster.cluster.status.sites import LATE_SECONDS
from rmqcluster.destinations.storage import StorageFailed

TERM_SECONDS = 60.0  # how long applications are kept out for a step of a hand-over that does not come
PATIENCE_SECONDS = 300.0


def check_hand_over(board: SiteBoard, view: BoardView, running: Inventory) -> None:
    """Raise OperationRefused unless this site has the destination, and a standby could take over without a loss."""
    point, standby = view.tenure.current_point, board.standby(view)
    if point is None or view.tenure.holder not in running.own_ids:
        raise refusal(f"this cluster makes no points in {board.repository}. See why:  {STATUS}")
    if standby is None:
        raise refusal("no standby follows this site. See docs/standby.md")
    if standby.trouble:
        raise refusal(f"the standby is not fit to take over: {printable(standby.trouble, 300)}")
    if point.at.timestamp() - (standby.at or 0) > LATE_SECONDS:
        raise refusal("the standby has not followed the last points. See its `status`")
    if gaps := losses_of_hand_over(point):
        is_classic = any(gap.kind == GapKind.CLASSIC for gap in gaps)
        advice = f"Let consumers empty those, or type:  {CONVERT}" if is_classic else f"See:  {STATUS}"
        raise refusal(f"the other site would lack {', and '.join(map(gap_words, gaps))}. {advice}")


def leave(site: BackupSite, state: SiteState, view: BoardView) -> SiteState:
    """Keep applications out, and have the service make the last point."""
    state = gate.become(site, state, SiteRole.LEAVING, term=view.tenure.highest_term)
    wake_service(site)
    return state


def take_back_if_stuck(site: BackupSite, board: SiteBoard, state: SiteState) -> str:
    """Wait until the standby has taken over from a leaving site. Otherwise serve again, and return the reason."""
    reasons = (
        f"its backup service has made no last point. See:  {Command('logs backup')}",
        "the standby has not taken the destination. First type `promote --wait` there",
    )
    for number, reason in enumerate(reasons, state.term + 1):
        if (tenure := _await_term(board, number)).highest_term < number:
            promotion = Promotion(site, board)
            if promotion.tenure.highest_term < number and promotion.state == state:
                promotion.resume()
                return reason
        elif not tenure.is_released:
            break
    return ""


def _await_term(board: SiteBoard, number: int) -> Tenure:
    retry = Retry(TERM_SECONDS, POLL_SECONDS, (StorageFailed,))
    return retry.until(lambda: board.look().tenure, lambda tenure: tenure.highest_term >= number)


def unreadable_messages(site: BackupSite, running: Inventory) -> Iterator[str]:
    """Yield a phrase for each queue whose messages cannot be sent on."""
    for (vhost, name), queue in sorted(site.survey(running.version).queues.items()):
        if queue.type not in READABLE_TYPES and queue.messages != 0:
            messages = "the messages" if queue.messages is None else quantity(queue.messages, "message")
            yield f"{messages} of the classic queue {printable(f'{vhost} {name}', 120)}"


def send_on(site: BackupSite, state: SiteState, *, discards: bool) -> None:
    """Have a replaced site send on its remainder or give that up, and then become the standby."""
    if discards:
        gate.become(site, state, SiteRole.EMPTYING)
    elif state.role == SiteRole.REPLACED:
        gate.become(site, state, SiteRole.RETURNING, remainder=secrets.token_hex(8))
    wake_service(site)


def await_other_role(site: BackupSite, roles: Collection[SiteRole], tell: Callable[[SiteState], object]) -> SiteState:
    """Wait while the site has one of these roles, and return its last state. The wait ends when that stops changing."""
    serials: list[int] = []

    def look() -> SiteState:
        state = gate.state_of(site)
        serials.append(state.serial)
        tell(state)
        return state

    retry = Retry(PATIENCE_SECONDS, 4 * POLL_SECONDS, has_advanced=lambda: serials[-2:-1] != serials[-1:])
    return retry.until(look, lambda state: state.role not in roles)
