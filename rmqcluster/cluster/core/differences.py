"""Explains why members disagree about what to provision. Pure.

Each member announces the stamp that it wants. That hash covers the cluster size and version-dependent policies as well
as the accounts and definitions. So accounts or definitions are to blame only if members of the same size and RabbitMQ
release series disagree.

Definitions are applied without a restart, so members may have different definitions files and still want the same
stamp. For that, each member also announces its *origin*, "SETTINGS-FILE": a hash of everything but the definitions, and
a hash of the definitions. Beside its stamp, the cluster stores the origins that this stamp *covers*, beginning with
that of the applied file.

The applications' accounts are applied without a restart too. SETTINGS includes them, as in the origins that
clusters have stored. So a member also announces its *applications*, "REST-ACCOUNTS": a hash of its settings without
these accounts, and a hash of the accounts. While applied accounts are in force, the stamp covers the parts instead of
whole origins.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from rmqcluster.cluster.core.model import Announcement, DiskKind, Observation
from rmqcluster.cluster.core.retirement import is_outside
from rmqcluster.cluster.core.versions import series


class Difference(NamedTuple):
    """One reason why members want different stamps, and what the operator can do about it."""

    what: str
    fix: str
    of_versions: bool = False  # the reason is that they run different RabbitMQ series


class MemberFiles(NamedTuple):
    """The hashes of the settings and of the definitions files that the live members announce in their origins."""

    settings: frozenset[str] = frozenset()
    files: frozenset[str] = frozenset()
    are_all: bool = False  # every listed member is confirmed and announces an origin
    rest: frozenset[str] = frozenset()  # the hashes of their settings without the applications' accounts
    applications: frozenset[str] = frozenset()  # the hashes of those accounts


VERSIONS_DIFFER = "the RabbitMQ versions differ"
ACCOUNTS = Difference(
    "the members are configured with different accounts, passwords or definitions, or run different rmqcluster builds",
    "finish the update, if one is under way; otherwise "
    "give all members the same MQ_* settings and definitions file, and restart them one after another",
)


def differences(announcements: Iterable[Announcement]) -> list[Difference]:
    """Return the reasons why the members with data want different stamps, or an empty list if they agree."""
    members = [
        member for member in announcements if member.wanted and member.disk is DiskKind.DATA and not is_outside(member)
    ]
    if len({member.wanted for member in members}) <= 1:
        return []
    reasons = []
    sizes = {member.node: str(member.size) for member in members if member.size}
    if len(set(sizes.values())) > 1:
        fix = "give all members the same RMQCLUSTER_SIZE, and restart them one after another"
        reasons.append(Difference(f"RMQCLUSTER_SIZE differs ({by_node(sizes)})", fix))
    versions = {member.node: member.version for member in members if member.version}
    if len(set(map(series, versions.values()))) > 1:
        fix = "finish the upgrade, so that all members run the same RabbitMQ"
        reasons.append(Difference(f"{VERSIONS_DIFFER} ({by_node(versions)})", fix, of_versions=True))
    wanted = {(member.size, series(member.version), member.wanted) for member in members}
    sizes_and_series = {row[:2] for row in wanted}
    if not reasons or len(wanted) > len(sizes_and_series):
        reasons.append(ACCOUNTS)
    return reasons


def stamp_wanted(own: str, origin: str, stamp: str, covers: Collection[str], applications: str = "") -> str:
    """Return the stamp that a member wants, given the cluster's `stamp` and the origins that it `covers`.

    `own` is the stamp of this member's settings and file. If its `origin` is covered, it is content with the cluster's
    stamp. Applying new definitions keeps the stamp, so `own` can equal it although the member's file is no longer in
    force. `own` is then reversed, merely to get a stamp that differs.
    """
    rest, _, accounts = applications.partition("-")
    parts = covered_parts(rest, [origin.partition("-")[2]], [accounts])
    if origin in covers or all(part in covers for part in parts):
        return stamp
    return own[::-1] if covers and own == stamp else own


def covered_parts(rest: str, files: Iterable[str], accounts: Iterable[str]) -> list[str]:
    """Return what a stamp has to cover for the members with any of these files, and any of these applications."""
    return [*(f"rest-{rest}-{file}" for file in files), *(f"applications-{fingerprint}" for fingerprint in accounts)]


def member_files(o: Observation) -> MemberFiles:
    """Collect the origins that the members with data announce."""
    announced = o.store.announcements.values() if o.store else ()
    members = [member for member in announced if member.disk is DiskKind.DATA and not is_outside(member)]
    origins = [member.origin.partition("-") for member in members]
    applications = [member.applications.partition("-") for member in members]
    are_all = o.view is not None and o.view.members <= {
        member.node for member in members if member.origin and member.mutual
    }
    return MemberFiles(
        frozenset(origin[0] for origin in origins),
        frozenset(origin[2] for origin in origins),
        are_all,
        rest=frozenset(parts[0] for parts in applications),
        applications=frozenset(parts[2] for parts in applications),
    )


def by_node(values: Mapping[str, str]) -> str:
    """Format a value for each node, as in "3 on rabbit@a, 5 on rabbit@b"."""
    return ", ".join(f"{value} on {node}" for node, value in sorted(values.items()))
