"""Gives a closed site the definitions of a point, and says what would keep it from taking over."""

from collections.abc import Iterator

from rmqcluster import __version__
from rmqcluster.backups.model.contents import Inventory
from rmqcluster.backups.reading.brokers import EXACT_ROWS, EXCHANGE_TYPES
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.restoring import differences
from rmqcluster.backups.restoring.differences import WRITTEN, Deviation
from rmqcluster.backups.restoring.importing import restore_definitions
from rmqcluster.backups.storing.points.point import Point
from rmqcluster.base.text import printable
from rmqcluster.broker.definitions.desired import PARAMETER
from rmqcluster.cluster.core.points import GapKind
from rmqcluster.cluster.core.sites import SiteRole
from rmqcluster.cluster.core.versions import is_older, series_name

ROWS_AT_ONCE = 100


def remove_surplus(site: BackupSite, point: Point, role: SiteRole) -> Inventory:
    """Delete the definitions that the point lacks or has in a form that no import could give them. Return the rest."""
    running = site.contents(EXACT_ROWS, EXCHANGE_TYPES)
    if any(gap.kind in (GapKind.DEFINITIONS, GapKind.CONVERSION) for gap in point.summary.gaps):
        return running
    rows = differences.surplus(point.contents, running)
    for start in range(0, len(rows), ROWS_AT_ONCE):
        site.ask("remove", {"role": role, "rows": rows[start : start + ROWS_AT_ONCE]})
    return site.contents(EXACT_ROWS, EXCHANGE_TYPES) if rows else running


def follow(site: BackupSite, point: Point) -> str:
    """Make a standby's definitions those of the point, without shovels and links. Return what does not fit, or ""."""
    running = remove_surplus(site, point, SiteRole.STANDBY)
    planned = differences.deviations(point.contents, running, site.ask("plugins", None))
    refused = [deviation for deviation in planned if deviation.is_refused]
    planned = differences.without_movers(planned, running, "a standby starts none")
    if rows := [deviation for deviation in planned if deviation.effect in WRITTEN]:
        refused += restore_definitions(site, point.contents, rows)
    return "; ".join(misfits(point, running, refused))


def misfits(point: Point, running: Inventory, refused: list[Deviation]) -> Iterator[str]:
    """Yield each way in which the standby differs from the point's site, as a clause about it."""
    manifest = point.manifest
    if running.parameter(PARAMETER).get("stamp") != point.contents.parameter(PARAMETER).get("stamp"):
        yield "its passwords, definitions.json or number of members are not those of the serving site"
    if is_older(__version__, manifest.rmqcluster):
        yield f"it has rmqcluster {__version__}, and the serving site has {printable(manifest.rmqcluster, 20)}"
    if series_name(running.version) != series_name(manifest.rabbitmq) and is_older(running.version, manifest.rabbitmq):
        yield f"it has RabbitMQ {running.version}, and the serving site has {printable(manifest.rabbitmq, 20)}"
    for deviation in refused[:1]:
        yield f"it refuses {len(refused):,} of the definitions: {printable(deviation.reason, 100)}"
