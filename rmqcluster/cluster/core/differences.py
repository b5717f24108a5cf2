"""Why members disagree about what to provision. Pure.

They announce one hash, which covers the cluster size and version-dependent policies as well as accounts and
definitions. Accounts are to blame only where members of the same size and release series disagree.

Definitions are applied without a restart, so members may have different files and still want the same. Each announces
its *origin*, "SETTINGS-FILE": a hash of all but the definitions, and one of them. The cluster's record lists the
origins that its stamp covers, the applied file's first.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from rmqcluster.cluster.core.model import Announcement, DiskKind, Observation
from rmqcluster.cluster.core.retirement import is_outside
from rmqcluster.cluster.core.versions import series


class Difference(NamedTuple):
    what: str
    fix: str
    of_versions: bool = False


class MemberFiles(NamedTuple):
    """The parts of the live members' origins. `are_all`: no member is absent, or of a release that announces none."""

    settings: frozenset[str] = frozenset()
    files: frozenset[str] = frozenset()
    are_all: bool = False


VERSIONS_DIFFER = "the RabbitMQ versions differ"
ACCOUNTS = Difference(
    "the members are configured with different accounts, passwords or definitions, or run different rmqcluster builds",
    "finish the update, if one is under way; otherwise "
    "give all members the same MQ_* settings and definitions file, and restart them one after another",
)


def differences(announcements: Iterable[Announcement]) -> list[Difference]:
    """Empty when all members with data want the same."""
    members = [one for one in announcements if one.wanted and one.disk is DiskKind.DATA and not is_outside(one)]
    if len({one.wanted for one in members}) <= 1:
        return []
    found = []
    sizes = {one.node: str(one.size) for one in members if one.size}
    if len(set(sizes.values())) > 1:
        fix = "give all members the same RMQCLUSTER_SIZE, and restart them one after another"
        found.append(Difference(f"RMQCLUSTER_SIZE differs ({by_node(sizes)})", fix))
    versions = {one.node: one.version for one in members if one.version}
    if len(set(map(series, versions.values()))) > 1:
        fix = "finish the upgrade, so that all members run the same RabbitMQ"
        found.append(Difference(f"{VERSIONS_DIFFER} ({by_node(versions)})", fix, of_versions=True))
    wanted = {(one.size, series(one.version), one.wanted) for one in members}
    if not found or len(wanted) > len({row[:2] for row in wanted}):
        found.append(ACCOUNTS)
    return found


def stamp_wanted(own: str, origin: str, stamp: str, covers: Collection[str]) -> str:
    """Given the cluster's `stamp` and what it `covers`. `own` is that of this member's settings and file.

    Applying definitions keeps the stamp, so it can equal that of a file which is not in force. That gets another.
    """
    if origin in covers:
        return stamp
    return own[::-1] if covers and own == stamp else own


def member_files(o: Observation) -> MemberFiles:
    announced = o.store.announcements.values() if o.store else ()
    members = [one for one in announced if one.disk is DiskKind.DATA and not is_outside(one)]
    parts = [one.origin.partition("-") for one in members]
    are_all = o.view is not None and o.view.members <= {one.node for one in members if one.origin and one.mutual}
    return MemberFiles(frozenset(part[0] for part in parts), frozenset(part[2] for part in parts), are_all)


def by_node(values: Mapping[str, str]) -> str:
    return ", ".join(f"{value} on {node}" for node, value in sorted(values.items()))
