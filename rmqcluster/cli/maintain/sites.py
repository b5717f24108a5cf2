"""The commands `standby`, `promote` and `hand-over`, with which two sites take turns."""

import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import click

from rmqcluster.backups.deciding.choosing import refusal
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.restoring import restore_mark, restoring
from rmqcluster.backups.restoring.message_restoring import RestoreOptions
from rmqcluster.backups.restoring.restore_plan import DEFINITIONS, plan_restore
from rmqcluster.backups.restoring.sources import RestoreSource
from rmqcluster.backups.sites import gate, mirroring, remainders, stepping_down
from rmqcluster.backups.sites.board import SiteBoard
from rmqcluster.backups.sites.promoting import Promotion
from rmqcluster.backups.storing.points.point import Point
from rmqcluster.backups.storing.points.repository import Repository
from rmqcluster.base.commands import STATUS, Command
from rmqcluster.base.moments import in_both_zones
from rmqcluster.base.retry import changes
from rmqcluster.base.text import listed, printable
from rmqcluster.cli.deployment import AnyDeployment
from rmqcluster.cli.maintain import new_standby
from rmqcluster.cli.maintain.backup_site import FROM, KEY, site_of
from rmqcluster.cli.maintain.restore import run_restore
from rmqcluster.cli.maintain.wanted_backup import WantedBackup
from rmqcluster.cli.runner import Question, RunOptions, TypedName, confirm, recorded
from rmqcluster.cli.session import deployment_options
from rmqcluster.cli.terminal import ended_in_order, say, waiting_for
from rmqcluster.cluster.core.sites import SiteRole, SiteState
from rmqcluster.cluster.status.backups import gap_words
from rmqcluster.destinations.registry import open_storage
from rmqcluster.destinations.storage import StorageFailed
from rmqcluster.errors import CommandFailed, ExitCode

PLAN = click.option("--plan", "only_plan", is_flag=True, help="Show what would happen, and change nothing.")
YES = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
_TAKING_OVER = RestoreOptions(adds=True, takes_over=True)
_PROMOTE = Command("promote")


@contextmanager
def _board_of(deployment: AnyDeployment) -> Iterator[SiteBoard]:
    destination, keys = deployment.backup_destination(), deployment.backup_keys()
    if destination is None or keys is None:
        raise refusal(
            "two sites need a destination in BACKUP_TO that this host can reach, and the key of its points. Type this "
            "in the cluster's directory. See docs/standby.md"
        )
    with ended_in_order(), closing(open_storage(destination, tuple)) as storage:
        yield SiteBoard(Repository(storage, keys.points), storage)


def _confirm_name(prompt: str, point: Point, name: str | None, run: RunOptions) -> None:
    expected = printable(point.contents.cluster_name, 200) or point.manifest.cluster_id[:8]
    confirm(TypedName(f"{prompt}, type {expected}", expected, name, f"--name {expected}"), run)


@click.command()
@FROM
@KEY
@click.option("--hosts", metavar="HOSTS", help="Build a standby over ssh on these hosts, as in `init --hosts`.")
@click.option("--discard", is_flag=True, help="On a replaced site: give up what the serving site lacks.")
@click.option("--forget", is_flag=True, help="On the serving site: expect no standby any more.")
@click.option("--name", metavar="NAME", help="The cluster's name, to confirm a loss without a terminal.")
@PLAN
@YES
@deployment_options()
def standby(
    deployment: AnyDeployment,
    address: str | None,
    key_file: Path | None,
    hosts: str | None,
    discard: bool,
    forget: bool,
    name: str | None,
    only_plan: bool,
    yes: bool,
) -> int:
    """Make this site the standby of another: a running cluster that follows its restore points, and admits nobody.

    With --from, in an empty directory, it deploys the saved cluster on blank hosts. On a site that was replaced, it
    first sends on the messages and tasks that the serving site lacks. It may be interrupted and run again.
    """
    run = RunOptions(only_plan, yes)
    if sum((address is not None, discard, forget)) > 1 or (address is None and (key_file or hosts)):
        raise click.UsageError("give at most one of --from, --discard and --forget; --key and --hosts go with --from")
    if address is not None:
        with ended_in_order():
            return new_standby.build(deployment, WantedBackup(None, None, address, key_file, hosts), run)
    site = site_of(deployment)
    with _board_of(deployment) as board:
        if forget:
            return _forget(board, run)
        state = gate.state_of(site)
        if state.role in (SiteRole.SERVING, SiteRole.LEAVING):
            raise refusal(f"no other site has replaced this one. To let one, type:  {Command('hand-over')}")
        if state.role == SiteRole.PROMOTING:
            say("This site gives up its promotion, unless that has taken the destination, and follows again.")
            if not run.only_plan:
                confirm(Question(), run)
                Promotion(site, board).give_up()
        if state.role == SiteRole.REPLACED or (state.role == SiteRole.RETURNING and discard):
            _agree_to_step_down(site, board, name, run, discards=discard)
            if run.only_plan:
                return int(ExitCode.OK)
            with recorded():
                stepping_down.send_on(site, state, discards=discard)
        return int(ExitCode.OK) if run.only_plan else _become_standby(deployment, site, run)


def _forget(board: SiteBoard, run: RunOptions) -> int:
    say("Points go back to their usual interval, and no warning names the standby. One that still runs reports again.")
    if not run.only_plan:
        board.forget_standby()
    return int(ExitCode.OK)


def _agree_to_step_down(
    site: BackupSite, board: SiteBoard, name: str | None, run: RunOptions, *, discards: bool
) -> None:
    running, tenure = site.contents(), board.look().tenure
    if not tenure.later_points or tenure.holder in running.own_ids:
        raise refusal(f"the other site does not serve yet. Finish that there, or serve here again:  {_PROMOTE}")
    lost: tuple[str, ...] = ("all messages and tasks that only this site has",)
    if not discards:
        base = remainders.restored_point(board.repository, tenure, running.own_ids)
        if base is None:
            say("It is unknown what the serving site has restored, so ALL waiting messages and tasks are sent to it.")
        else:
            say(f"The waiting messages and tasks from after {in_both_zones(base.manifest.at)} go to the serving site.")
        lost = tuple(stepping_down.unreadable_messages(site, running))
    say("Then this site's messages and tasks are deleted, and it becomes the standby.")
    if lost:
        say(f"LOST are {listed(lost, 10)}. To keep those of quorum queues and streams:  {Command('backup FILE')}")
    if lost and not run.only_plan:
        _confirm_name("To give them up", board.repository.point(tenure.later_points[-1].number), name, run)
    elif not run.only_plan:
        confirm(Question(), run)


def _become_standby(deployment: AnyDeployment, site: BackupSite, run: RunOptions) -> int:
    """Wait until the backup service has made this site the standby, and then stop the user's services."""
    words = {
        SiteRole.LEAVING: "the other site is restoring the last point",
        SiteRole.RETURNING: "the backup service is sending, and then waits for the serving site's receipt",
        SiteRole.EMPTYING: "this site is deleting its messages",
    }
    with waiting_for("the backup service", say) as progress:
        tell = changes(progress)
        state = stepping_down.await_other_role(site, words, lambda state: tell(words.get(SiteRole(state.role), "")))
    if state.role == SiteRole.SERVING:
        raise CommandFailed(f"this site serves again, and nothing was lost: {state.outcome or 'it was taken back'}")
    if state.role != SiteRole.STANDBY:
        raise CommandFailed(f"this site is not the standby yet, and has kept its data. See what to do:  {STATUS}")
    say(f"done: this site is the standby{f'; {state.outcome}' if state.outcome else ''}")
    return new_standby.hold_back_applications(deployment, run, is_held=True)


@click.command()
@PLAN
@YES
@deployment_options()
def hand_over(deployment: AnyDeployment, only_plan: bool, yes: bool) -> int:
    """Let the standby serve in place of this site, without a loss. This site then becomes the standby.

    First type `promote --wait` on the standby. Applications are kept out until that has restored this site's last
    point. It may be interrupted and run again; `promote` on this site takes it back.
    """
    run, site = RunOptions(only_plan, yes), site_of(deployment)
    with _board_of(deployment) as board:
        state = gate.state_of(site)
        if state.role == SiteRole.SERVING:
            view = board.look()
            stepping_down.check_hand_over(board, view, site.contents())
            say("This site keeps applications out, and makes a last point. They go on at the standby once that has it.")
            say("First type `promote --wait` on the standby.")
            if run.only_plan:
                return int(ExitCode.OK)
            confirm(Question(), run)
            state = stepping_down.leave(site, state, view)
        elif state.role not in (SiteRole.LEAVING, SiteRole.EMPTYING, SiteRole.STANDBY):
            raise refusal(f"this site does not serve, so it has nothing to hand over. See:  {STATUS}")
        if run.only_plan:
            say("This site has begun to hand over, and goes on with that.")
            return int(ExitCode.OK)
        with recorded():
            if state.role == SiteRole.LEAVING:
                _see_hand_over_begin(site, board, state)
            return _become_standby(deployment, site, run)


def _see_hand_over_begin(site: BackupSite, board: SiteBoard, state: SiteState) -> None:
    say("applications are kept out; waiting for the last point, and for the standby to take the destination")
    if reason := stepping_down.take_back_if_stuck(site, board, state):
        raise CommandFailed(f"this site serves again, and nothing was lost: {reason}")


@click.command()
@click.option("--wait", "waits", is_flag=True, help="Wait for `hand-over` on the serving site, which loses nothing.")
@click.option("--name", metavar="NAME", help="The other cluster's name, to replace it although it runs.")
@click.option("--skip-refused", is_flag=True, help="Skip the definitions that RabbitMQ refuses here.")
@click.option("--partial", is_flag=True, help="Serve even if some queues' messages cannot be restored.")
@PLAN
@YES
@deployment_options()
def promote(
    deployment: AnyDeployment,
    waits: bool,
    name: str | None,
    skip_refused: bool,
    partial: bool,
    only_plan: bool,
    yes: bool,
) -> int:
    """Let this site serve in place of the other. It says what is lost, and refuses while the other makes points.

    A standby takes the destination, restores the newest point, and then admits applications. A site that was replaced,
    or is handing over, serves again with its own data. It may be interrupted and run again.
    """
    run, site = RunOptions(only_plan, yes), site_of(deployment)
    with _board_of(deployment) as board:
        promotion = Promotion(site, board)
        role = promotion.role
        if role == SiteRole.EMPTYING:
            raise refusal("this site is deleting its messages. Type this again once it is the standby")
        if role == SiteRole.STANDBY:
            _agree_to_take_over(site, board, promotion, name, run, waits=waits, skip_refused=skip_refused)
        elif role not in (SiteRole.SERVING, SiteRole.PROMOTING):
            _agree_to_resume(board, promotion, name, run)
        if (skip_refused or partial) and promotion.is_handed:
            raise refusal("a hand-over leaves nothing out. To take it back, type `promote` on the other site")
        if run.only_plan:
            return int(ExitCode.OK)
        with recorded():
            if role == SiteRole.STANDBY:
                promotion.claim()
            if role in (SiteRole.STANDBY, SiteRole.PROMOTING):
                promotion.complete(_restoring(site, skip_refused=skip_refused, allows_partial=partial))
            elif role != SiteRole.SERVING:
                promotion.resume()
    say("done: this site serves")
    return new_standby.hold_back_applications(deployment, run, is_held=False)


def _agree_to_take_over(
    site: BackupSite,
    board: SiteBoard,
    promotion: Promotion,
    name: str | None,
    run: RunOptions,
    *,
    waits: bool,
    skip_refused: bool,
) -> None:
    began_at, point = time.monotonic(), board.repository.point(promotion.point.number)
    if not promotion.tenure.is_released:  # After a release, applications are waiting.
        planned = plan_restore(site, str(point), point, None, skip_refused=skip_refused, options=_TAKING_OVER)
        if error := restoring.unfinished(planned, restoring.Restored()):
            raise error
        for misfit in mirroring.misfits(point, site.contents(), []):
            say(f"warning: this site differs: {misfit}")
    if waits:
        say("This site waits for the hand-over, restores the other site's last point, and then admits applications.")
        if not run.only_plan:
            confirm(Question(), run)
            _await_hand_over(promotion)
        return
    is_alive = _is_other_alive(promotion, time.monotonic() - began_at)
    summary = promotion.point
    say(f"This site restores the point of {in_both_zones(summary.at)}, with {summary.messages:,} messages.")
    if not promotion.tenure.is_released:
        say("What the other site has confirmed since stays there, until `standby` on that site sends it on.")
        say("If that site still runs and cannot reach the destination, BOTH serve until it can.")
    for gap in summary.gaps:
        say(f"note: the point lacks {gap_words(gap)}")
    _agree(point, name, run, is_alive=is_alive)


def _await_hand_over(promotion: Promotion) -> None:
    with waiting_for("the hand-over", say) as progress:
        progress("now type `hand-over` on the serving site")
        promotion.await_release(lambda error: progress(f"the destination fails, and is asked again: {error}"))


def _agree_to_resume(board: SiteBoard, promotion: Promotion, name: str | None, run: RunOptions) -> None:
    is_alive = _is_other_alive(promotion, 0)
    say("This site serves again, with the messages and tasks that it has kept.")
    if promotion.tenure.holder not in ("", *promotion.own_ids):
        say("What the other site has consumed comes again. What it has confirmed stays there, until `standby` on that")
        say("site sends it on. If that site still runs and cannot reach the destination, BOTH serve until it can.")
    _agree(board.repository.point(promotion.point.number), name, run, is_alive=is_alive)


def _is_other_alive(promotion: Promotion, watched_seconds: float) -> bool:
    """Tell whether the other site still makes points, or is about to."""
    if promotion.tenure.holder in ("", *promotion.own_ids):
        return False
    if promotion.is_contested:
        return True
    seconds = promotion.tenure.seconds_to_watch(watched_seconds)
    say(f"watching for {seconds:.0f} s whether the other site still makes points")
    return promotion.sees_new_point(seconds)


def _agree(point: Point, name: str | None, run: RunOptions, *, is_alive: bool) -> None:
    if is_alive:
        say("THE OTHER SITE STILL RUNS, or is taking over. To change sites without a loss, type `hand-over` there.")
    if is_alive and not run.only_plan:
        _confirm_name("To replace it all the same", point, name, run)
    elif not run.only_plan:
        confirm(Question(), run)


def _restoring(site: BackupSite, *, skip_refused: bool, allows_partial: bool) -> Callable[[Point], None]:
    def restore(point: Point) -> None:
        source = RestoreSource(f"the point of {in_both_zones(point.manifest.at)}", point)
        run = partial(run_restore, site, source, run=RunOptions(yes=True), skip_refused=skip_refused)
        try:
            run(None, _TAKING_OVER)
        except StorageFailed:
            raise
        except CommandFailed as error:
            if not allows_partial:
                raise CommandFailed(f"{error}. To serve without what is lacking, add: --partial") from error
            say(f"warning: {error}", err=True)
            run(DEFINITIONS, replace(_TAKING_OVER, adds=False))
            restore_mark.clear(site)
            restore_mark.release_all(site)

    return restore
