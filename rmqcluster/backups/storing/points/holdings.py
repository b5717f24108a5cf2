"""Tells what another host's repository has to offer for copying."""

from rmqcluster.backups.deciding.copying import Holdings
from rmqcluster.backups.storing.points import objects
from rmqcluster.backups.storing.points.manifests import PointManifest
from rmqcluster.backups.storing.points.objects import Stored, point_name
from rmqcluster.backups.storing.points.packs import Pack
from rmqcluster.backups.storing.points.point import PACK_LIST
from rmqcluster.backups.storing.points.repository import PointListing, Repository
from rmqcluster.base.strict_json import parse_json


def whole_points(source: Repository, listing: PointListing) -> Holdings:
    """Return the points of which the source has all objects."""
    sizes = {**listing.sizes, **source.sizes(objects.PACKS)}
    incomplete, pack_lists = source.incomplete(listing, sizes), source.pack_lists(listing)
    whole = [manifest for manifest in listing.manifests if manifest.summary.number not in incomplete]
    needs = {
        (number := each.summary.number): {point_name(number), *pack_lists[number], *(s.name for s in each.objects)}
        for each in whole
    }
    return Holdings([manifest.summary for manifest in whole], needs, sizes)


def objects_of(source: Repository, manifest: PointManifest) -> list[Stored]:
    rows = parse_json(source.reader.text(manifest.documents[PACK_LIST]))
    return [*(Pack.from_json(row).stored for row in rows), *manifest.objects]
