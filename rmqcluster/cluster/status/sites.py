"""What the status says of a site that does not serve, and of a standby. Pure."""

from collections.abc import Iterator

from rmqcluster.base.commands import UP, Advice, Command
from rmqcluster.cluster.core.points import PointsRecord
from rmqcluster.cluster.core.risks import WEEK_DAYS, Risk
from rmqcluster.cluster.core.sites import ASKING, SiteRole
from rmqcluster.cluster.status.format import duration, shown
from rmqcluster.cluster.status.picture import Note, Picture

LATE_SECONDS = 120.0  # This allows for another instance of either site's backup service to take over.
_PROMOTE, _STANDBY = Command("promote"), Command("standby")
_OR_SERVE = Advice("or, if the other site is lost, serve again with the data here: ", _PROMOTE)
# For each phase that calls for attention: the fact, what happens next, and what to do.
_NOTES: dict[str, tuple[str, str, tuple[str, ...]]] = {
    ASKING: (
        "the members have started, and the backup service has not said yet whether another site has taken over",
        "applications get in as soon as it has, and otherwise within a minute",
        (),
    ),
    SiteRole.LEAVING: (
        "this site is handing over",
        "it becomes the standby once the other site has restored its last point",
        ("promote the other site", Advice("or take the hand-over back: ", _PROMOTE)),
    ),
    SiteRole.REPLACED: (
        "another site has taken over; this one keeps its data",
        "",
        (Advice("send on what the other site lacks, and become its standby: ", _STANDBY), _OR_SERVE),
    ),
    SiteRole.RETURNING: (
        "this site is sending on what the serving site lacks",
        "it becomes the standby once that has arrived",
        (Advice("if this lasts, see both sites' logs: ", Command("logs backup")),),
    ),
    SiteRole.EMPTYING: ("this site is deleting its messages", "it becomes the standby", ()),
    SiteRole.PROMOTING: (
        "this site is restoring the other one's last point",
        "",
        (
            Advice("if that command was interrupted, type it again: ", _PROMOTE),
            Advice("or, if the other site serves, follow it again: ", _STANDBY),
        ),
    ),
}


def headline(picture: Picture, behind_seconds: float | None) -> str:
    """Return the first line of the status of a closed site, or "" for one that serves."""
    if not (phase := picture.closed_phase):
        return ""
    members = f"{picture.serving} of {picture.total} members run, and admit no application."
    if phase == SiteRole.STANDBY:
        behind = "it has followed no point yet" if behind_seconds is None else f"{duration(behind_seconds)} behind"
        return f"STANDBY  {behind}. {members}"
    return f"{'REPLACED' if phase == SiteRole.REPLACED else 'CLOSED'}  {members}"


def notes(picture: Picture) -> Iterator[Note]:
    """Report why a site admits no application, unless it is the standby."""
    if picture.closed_phase in ("", SiteRole.STANDBY) or picture.sources.ignores_logins:
        return
    fact, outlook, advice = _NOTES.get(picture.closed_phase, (f"this site is {shown(picture.closed_phase)}", "", ()))
    yield Note(fact, outlook, restarts_fix=True, essential=True)
    yield from (Note("", do=step, restarts_fix=True, essential=True) for step in advice)


def risk_seen_by_serving_site(record: PointsRecord | None) -> Risk | None:
    """Judge the standby by its report. Both times are by this site's clock."""
    if record is None or (standby := record.standby) is None:
        return None
    if standby.trouble:
        return Risk(
            f"the standby: {standby.trouble}", "see the standby's own status, and its backup service's log", WEEK_DAYS
        )
    if record.last and standby.at and (seconds := record.last.at - standby.at) > LATE_SECONDS:
        advice = Advice("see its status on its hosts. If it is gone for good, type here: ", Command("standby --forget"))
        return Risk(f"the standby is {duration(seconds)} behind", advice, 1)
    return None


def risk_seen_by_standby(record: PointsRecord | None, cause: tuple[str, str] | None) -> Risk | None:
    """Judge this standby. `cause` says why its backup service does not follow, and has the remedy, if that is so."""
    if record is None:
        return Risk("this standby's backup service has not reported yet", Advice("if this lasts, start it: ", UP), 1)
    if cause:
        return Risk(f"this standby follows nothing: {cause[0]}", cause[1], 1)
    if record.standby and record.standby.quiet_seconds > LATE_SECONDS:
        text = f"the serving site has made no point for {duration(record.standby.quiet_seconds)}"
        return Risk(text, Advice("see its status. If it is lost, type here: ", _PROMOTE), 1)
    if record.standby and record.standby.trouble:
        advice = Advice("make the serving site's change here too, or build this standby anew (docs/standby.md): ", UP)
        return Risk(f"this standby: {record.standby.trouble}", advice, WEEK_DAYS)
    return None
