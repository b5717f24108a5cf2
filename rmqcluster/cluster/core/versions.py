"""Decides which RabbitMQ version may open which disk, run beside which peers, and be the target of an upgrade. Pure.

It also has the one table of the versions on which each of rmqcluster's protections works.

RabbitMQ does not always refuse by itself: one 4.3 node among 4.1 nodes migrates their metadata, after which they
confirm messages and drop them. The tables here follow RabbitMQ's upgrade guide, and the feature flags that its source
requires.

A *series* is a major and a minor version, such as (4, 3). *Flags* are RabbitMQ's feature flags, which the command
`finalize` enables after an upgrade.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from rmqcluster.base.commands import CONVERT_ALL, FINALIZE, Advice, Here
from rmqcluster.cluster.core.disk import CLUSTER_DATA
from rmqcluster.cluster.core.model import Announcement, BrokerPhase

Series = tuple[int, int]
Flags = frozenset[str]

NEWEST: Series = (4, 4)  # the newest series that this release of rmqcluster knows
NEWEST_NAME = ".".join(map(str, NEWEST))
# A rolling upgrade goes to the next series, except from these, which can reach any of the listed ones.
_SKIPS: dict[Series, tuple[Series, ...]] = {(3, 13): ((4, 0), (4, 1), (4, 2)), (4, 0): ((4, 1), (4, 2))}
# The flags that must be enabled before a node of this series, or a later one, can start.
_REQUIRED_SINCE: dict[Series, str] = {
    (3, 11): "implicit_default_bindings maintenance_mode_status quorum_queue user_limits virtual_host_metadata",
    (3, 12): "classic_mirrored_queue_version classic_queue_type_delivery_support direct_exchange_routing_v2 "
    "feature_flags_v2 listener_records_in_ets stream_queue stream_single_active_consumer tracking_records_in_ets",
    (4, 0): "message_containers restart_streams stream_filtering stream_sac_coordinator_unblock_group "
    "stream_update_config_command",
    (4, 3): "khepri_db message_containers_deaths_v2 quorum_queue_non_voters rabbitmq_4.0.0 rabbitmq_4.1.0 "
    "rabbitmq_4.2.0",
    # 4.4 requires no further flag.
    (4, 5): "rabbitmq_4.3.0 rabbitmq_4.4.0",  # an assumption, which applies to every series after the newest
}
# Flags that reveal a series, because it introduced them. From 4.0 on, each series has a flag with its number
# instead.
_INTRODUCED: dict[str, Series] = {
    "feature_flags_v2": (3, 11),
    "restart_streams": (3, 12),
    "message_containers": (3, 13),
}
# The flags that are stable in every release of that series, and that an upgrade does not enable. This may be
# incomplete: only a broker knows all its flags.
_OPTIONAL_SINCE: dict[Series, str] = {
    (3, 11): "direct_exchange_routing_v2 feature_flags_v2 listener_records_in_ets stream_single_active_consumer "
    "tracking_records_in_ets",
    (3, 12): "restart_streams",
    (3, 13): "message_containers quorum_queue_non_voters stream_filtering stream_update_config_command",
    (4, 0): "message_containers_deaths_v2 rabbitmq_4.0.0",
    (4, 1): "rabbitmq_4.1.0",
    (4, 2): "khepri_db rabbitmq_4.2.0",
    (4, 3): "rabbitmq_4.3.0",
    (4, 4): "rabbitmq_4.4.0",
}
_PERMIT = "deprecated_features.permit.transient_nonexcl_queues = true"
# Deprecated features, each with the series that denies it and the remedy. RabbitMQ detects the use of only these
# two, and does not boot while one that it denies is in use.
_DENIED_SINCE: dict[str, tuple[Series, str]] = {
    "classic_queue_mirroring": (
        (4, 0),
        "convert mirrored queues with `{convert}`, then remove ha-mode and the other ha-* keys from all policies",
    ),
    "transient_nonexcl_queues": (
        (4, 3),
        f"make non-durable queues durable or exclusive, or first restart all members with {_PERMIT} in rabbitmq.conf",
    ),
}
# What is denied from that series on, although RabbitMQ does not detect its use beforehand.
_UNDETECTABLE: dict[Series, str] = {
    (4, 3): "global QoS, x-queue-master-locator or AMQP 1.0 addresses of version 1",
    (4, 4): "STOMP's /queue/ for a classic or priority queue in a quorum vhost without naming its type, a binding key "
    "with more than two #, a passive declaration without any permission for its subject, or an OAuth 2 provider whose "
    "discovery document has http:// endpoints or another issuer",
}
KHEPRI = "khepri_db"


@dataclass(frozen=True, slots=True)
class Feature:
    """Something that works only on some versions of RabbitMQ, with the protections that depend on it."""

    since: str  # the oldest version on which it works
    protections: tuple[str, ...]  # as the operator is told of them
    ends_at_newest: bool = True  # It relies on what we know of each series, such as its internals.

    def works_on(self, version: str | None) -> bool:
        """Tell whether it is known to work on this version."""
        if version is None or series(version) is None:
            return False
        return not is_older(version, self.since) and not (self.ends_at_newest and is_too_new(version))


# Before Ra 3.1.8, a follower whose log a new leader overwrites is counted as having stored the new entries. So a
# message can be confirmed before a majority has it. The sources of Ra 2.2.0, 2.13.5 and 2.17.3 all have that fault.
SAFE_CONFIRMS = Feature(
    "4.3.3", ("keeping confirmed messages if a second fault follows a change of leader",), ends_at_newest=False
)
# 4.2.3 is the first version that can delete a queue on the condition that it is still the same one.
JANITOR = Feature(
    "4.2.3",
    (
        "removing a lost member's temporary queues",
        "disconnecting clients that would wait for ever",
        "dropping the link to a frozen broker early",
        "keeping leaders on a slow link",
        "limiting the memory of a copy",
    ),
)
BOOT_STEP = Feature(
    "3.13.0", ("finding the replicas of deleted queues", "choosing classic for queues that cannot be quorum queues")
)
MESSAGE_BACKUPS = Feature("4.2.0", ("backing up and restoring messages",))
REPLAY_LOG = Feature("4.3.0", ("replaying consumed messages",))
WORKLOAD_WARNINGS = Feature("3.13.0", ("warning of applications' mistakes",), ends_at_newest=False)
UPGRADE_CHECKS = Feature("3.10.0", ("checking an upgrade's requirements",))
PURGE_RECORDS = Feature("3.10.0", ("recording purges and deletions of queues",))
BROKER_MOVES = Feature("3.13.0", ("moving messages inside the broker",))
# Before 3.13, a client cannot redeclare a quorum queue as the classic queue that it was.
CONVERSIONS = Feature("3.13.0", ("converting queues",))
_FEATURES = (
    SAFE_CONFIRMS,
    JANITOR,
    BOOT_STEP,
    MESSAGE_BACKUPS,
    REPLAY_LOG,
    WORKLOAD_WARNINGS,
    UPGRADE_CHECKS,
    PURGE_RECORDS,
    BROKER_MOVES,
    CONVERSIONS,
)


@dataclass(frozen=True, slots=True)
class Refusal:
    """The reason why a version may not start, and the supported way to proceed."""

    why: str
    fix: str


def series(version: str | None) -> Series | None:
    """Return the major and minor number of a version, or None if it is unknown or unreadable."""
    match = re.match(r"(\d+)\.(\d+)", version or "")
    return (int(match[1]), int(match[2])) if match else None


def has_khepri(flags: frozenset[str] | None) -> bool | None:
    """Tell whether the metadata is in Khepri, according to the enabled flags. Returns None if those are unknown."""
    return None if flags is None else KHEPRI in flags


def series_name(version: str | None) -> str:
    """Return the series of a version as text, such as "4.3", or "" if it is unknown or unreadable."""
    numbers = series(version)
    return _name(numbers) if numbers else ""


def can_run_janitor(version: str | None) -> bool:
    """Tell whether the janitor works on this version, whose internal records it has to know."""
    return JANITOR.works_on(version)


def is_too_new(version: str | None) -> bool:
    """Tell whether the version is known to be of a series after `NEWEST`."""
    return (series(version) or NEWEST) > NEWEST


def is_older(version: str, than: str) -> bool:
    """Tell whether `version` is older than `than`.

    A `version` without a patch number stands for the latest release of its series. An unreadable one is not older.
    """
    numbers = _release(version)
    return numbers < _release(than)[: len(numbers)]


def warning(version: str | None) -> str:
    """Return a warning if the series of `version` is newer than `NEWEST`, or "" otherwise."""
    if not is_too_new(version):
        return ""
    return (
        f"RabbitMQ {version} is newer than {_name(NEWEST)}, the newest series that this rmqcluster knows: an upgrade "
        "by one series is allowed, but its requirements are not checked. Read its release notes, and update rmqcluster"
    )


def lacking(version: str | None) -> tuple[str, ...] | None:
    """Return the protections that `version` is too old or too new for, or None if it is unknown or unreadable."""
    if series(version) is None:
        return None
    return tuple(name for feature in _FEATURES if not feature.works_on(version) for name in feature.protections)


def turned_off(version: str | None) -> str:
    """Return a sentence that names the protections that `version` lacks, or "" if it is not known to lack any."""
    protections = lacking(version)
    if not protections:
        return ""
    cause = "newer than this rmqcluster knows" if is_too_new(version) else f"older than {SAFE_CONFIRMS.since}"
    return f"RabbitMQ {version} is {cause}, so these protections are OFF: {', '.join(protections)}"


def loses_protections(target: str | None, present: Iterable[str | None]) -> bool:
    """Tell whether `target` is an upgrade that lacks a protection which all `present` versions are known to have."""
    known = [version for version in present if version and series(version)]
    if target is None or not known or any(is_older(target, version) for version in known):
        return False
    lacking_already = {name for version in known for name in lacking(version) or ()}
    return not lacking_already.issuperset(lacking(target) or ())


def undetectable(version: str | None) -> str:
    """Return a warning about what an upgrade to `version` may break unnoticed, or "" if nothing is known."""
    features = _UNDETECTABLE.get(series(version) or (0, 0))
    if not features:
        return ""
    return (
        f"RabbitMQ {version} denies clients that use {features}. Nothing shows whether yours do, so check them: "
        "see docs/versions.md#supported-upgrades"
    )


def pending_flags(version: str | None, enabled: Flags | None) -> Flags | None:
    """Return the flags that a cluster on `version` has yet to enable, as far as the tables know.

    Returns None if the version or the `enabled` flags are unknown.
    """
    own_series = series(version)
    if own_series is None or enabled is None:
        return None
    return _up_to(_OPTIONAL_SINCE, own_series) - enabled


def upgrade_refusals(
    target: str, running: Mapping[str, str | None], enabled: Flags | None, pending: Flags, deprecated: Flags | None
) -> list[Refusal]:
    """Return the reasons why the members may not be restarted, one by one, with the version `target`.

    `running` has each member's present version. `enabled` are the cluster's flags, and the caller enables the `pending`
    ones first, except Khepri. `deprecated` are the deprecated features in use, without those that the new configuration
    permits.

    Unknown flags or features refuse only a step that depends on them. If no version is known there is nothing to
    refuse, and the caller has to say that nothing was checked.
    """
    target_series = series(target)
    readable = [(its_series, version) for version in running.values() if version and (its_series := series(version))]
    if target_series is None or not readable:
        return []
    oldest_series, oldest = min(readable, key=lambda pair: _release(pair[1]))
    newest_series, newest = max(readable, key=lambda pair: _release(pair[1]))
    if is_older(target, newest):
        why = f"RabbitMQ {target} is older than {newest}, which runs: RabbitMQ supports no downgrade"
        return [Refusal(why, f"use {newest} or later, or move definitions and messages to a new cluster")]
    # A member that already runs the target's series shows that the cluster suits it.
    if oldest_series == target_series or (newest_series == target_series and target_series in _next(oldest_series)):
        return []
    headline = f"RabbitMQ {oldest} cannot be upgraded to {target}"
    if oldest_series != newest_series != target_series:
        path = " -> ".join(map(_name, _path(newest_series, target_series)))
        fix = f"first upgrade all members to {newest}, then {path}; before each step run: {FINALIZE}"
        return [Refusal(f"{headline}: {_name(oldest_series)} and {_name(newest_series)} run side by side already", fix)]
    if oldest_series == (3, 13) and KHEPRI in (enabled or ()):
        fix = "move definitions and messages to a new cluster"
        return [Refusal(f"{headline}: it uses the experimental Khepri of 3.13", fix)]
    if target_series not in _next(oldest_series):
        path = " -> ".join(map(_name, _path(oldest_series, target_series)))
        fix = f"upgrade all members step by step, {path}; after each step run: {FINALIZE}"
        return [Refusal(f"{headline}: that skips a series", fix)]
    flags = None if enabled is None else enabled | (pending - {KHEPRI})
    return [
        *_flag_refusals(headline, oldest_series, target_series, flags),
        *_deprecation_refusals(headline, oldest_series, target_series, deprecated),
    ]


def _flag_refusals(headline: str, old: Series, new: Series, flags: Flags | None) -> Iterator[Refusal]:
    """Yield the refusals of an upgrade that lacks required flags. Each reason begins with `headline`."""
    next_step = f"upgrade {_name(old)} -> {_name(new)}"
    if flags is None and _required(new) != _required(old):
        yield Refusal(f"{headline}: its feature flags are unknown", f"when all members serve, {next_step}")
    missing = set(_missing(new, flags))
    if KHEPRI in missing:
        yield Refusal(
            f"{headline}: that requires Khepri, and the cluster uses Mnesia", f"run: {FINALIZE} and then {next_step}"
        )
    if other_flags := missing - {KHEPRI}:
        fix = f"upgrade to the last release of {_name(old)} and run: {FINALIZE} and then {next_step}"
        yield Refusal(f"{headline}: that requires the feature flags {', '.join(sorted(other_flags))}", fix)


def _deprecation_refusals(headline: str, old: Series, new: Series, used: Flags | None) -> Iterator[Refusal]:
    """Yield a refusal for each deprecated feature that this upgrade would deny, if it is or may be in use."""
    next_step = f"upgrade {_name(old)} -> {_name(new)}"
    for feature, (since, fix) in _DENIED_SINCE.items():
        if not old < since <= new:
            continue
        if used is None:
            yield Refusal(
                f"{headline}: it is unknown whether {feature} is in use", f"when all members serve, {next_step}"
            )
        elif feature in used:
            why = f"{headline}: the deprecated feature {feature} is in use, which {_name(new)} denies"
            yield Refusal(why, f"{fix.format(convert=CONVERT_ALL)}; then {next_step}")


def _release(version: str) -> tuple[int, ...]:
    """Return the major, minor and patch number of a version: two numbers without a patch, and none if unreadable."""
    match = re.match(r"(\d+)\.(\d+)(?:\.(\d+))?", version)
    return tuple(int(number) for number in match.groups() if number) if match else ()


def disk_refusal(version: str | None, last_version: str | None, flags: Flags | None) -> Refusal | None:
    """Return why `version` may not open a disk, or None if it may, or if too little is known.

    `last_version` last served on that disk, and `flags` are enabled on it. The flags alone only give the oldest series
    that can have written the disk, because an upgrade enables none.
    """
    own_series = series(version)
    recorded_series = series(last_version)
    disk_series = max(filter(None, (recorded_series, _oldest_with(flags))), default=None)
    if own_series is None or disk_series is None or own_series == disk_series:
        return None
    is_exact = disk_series == recorded_series
    headline = f"RabbitMQ {version} cannot open this volume, which " + (
        f"RabbitMQ {last_version} wrote" if is_exact else f"has the feature flags of RabbitMQ {_name(disk_series)}"
    )
    if own_series < disk_series:
        return Refusal(f"{headline}: there is no downgrade", f"start it with RabbitMQ {_name(disk_series)} again")
    if not is_exact and own_series <= NEWEST and not _missing(own_series, flags):
        return None
    fallback = f"RabbitMQ {_name(disk_series)}" if is_exact else "its previous RabbitMQ"
    return _upgrade_refusal(headline, fallback, disk_series, own_series, flags)


def peer_refusal(version: str | None, peers: Iterable[Announcement], *, joins: bool) -> Refusal | None:
    """Return why `version` may not start beside these running members, or None if it may.

    A node that `joins` has no disk that could tell it the cluster's flags, so it assumes the worst about unknown ones.
    """
    own_series = series(version)
    running = sorted(
        ((its_series, peer) for peer in peers if (its_series := series(peer.version))), key=lambda pair: pair[0]
    )
    if own_series is None:
        return None
    # A member that already runs this series shows that the cluster's flags suit it.
    needs_flags = joins and all(peer_series != own_series for peer_series, _ in running)
    for peer_series, peer in running:
        if peer_series != own_series and (
            refusal := _beside(f"RabbitMQ {version}", own_series, peer_series, peer, needs_flags)
        ):
            return refusal
    return None


def join_refusal(node: str, announced: Iterable[Announcement]) -> str:
    """Return why `node` cannot join the running members with the version that it announces, or "" if it can."""
    by_node = {peer.node: peer for peer in announced}
    joiner = by_node.pop(node, None)
    refusal = peer_refusal(joiner.version if joiner else None, filter(is_running_member, by_node.values()), joins=True)
    return f"{refusal.why}; {refusal.fix}" if refusal else ""


def is_running_member(peer: Announcement) -> bool:
    """Tell whether the peer's broker is ready and has a cluster's data, and the peer is not held."""
    return peer.broker is BrokerPhase.READY and peer.disk in CLUSTER_DATA and peer.held is None


def _beside(
    own_name: str, own_series: Series, peer_series: Series, peer: Announcement, needs_flags: bool
) -> Refusal | None:
    """Return why a broker may not run beside one peer of another series, or None if it may.

    With `needs_flags`, a peer whose flags are unknown is assumed to have the least favourable ones.
    """
    headline = f"{own_name} cannot join RabbitMQ {peer.version} on {peer.node}"
    fallback = f"RabbitMQ {_name(peer_series)}"
    flags = peer.flags
    if own_series > peer_series:
        assumed_flags = _required(peer_series) if flags is None and needs_flags else flags
        return _upgrade_refusal(headline, fallback, peer_series, own_series, assumed_flags)
    oldest_allowed = _oldest_with(flags) or (peer_series if needs_flags else own_series)
    if peer_series in _next(own_series) and oldest_allowed <= own_series:
        return None
    volume_advice = "" if peer_series in _next(own_series) else " and a blank volume"
    return Refusal(f"{headline}: it is too old for that cluster", f"start it with {fallback}{volume_advice}")


def _upgrade_refusal(headline: str, fallback: str, old: Series, new: Series, flags: Flags | None) -> Refusal | None:
    """Return why one node may not go from the series `old` to `new`, or None if it may.

    The reason begins with `headline`, and the advice is to start the node with the version `fallback` again.
    """
    if old == (3, 13) and "khepri_db" in (flags or ()):
        fix = f"start it with {fallback}, and move definitions and messages to a new cluster"
        return Refusal(f"{headline}: the experimental Khepri of 3.13 cannot be upgraded", fix)
    if new not in _next(old):
        path = " -> ".join(map(_name, _path(old, new)))
        fix = f"start it with {fallback}, then upgrade all members step by step, {path}; before each step run: "
        return Refusal(f"{headline}: that upgrade skips a series", Advice(fix, FINALIZE, written_for=Here.shell))
    if missing := _missing(new, flags):
        first = f"start it with {fallback}; when all members serve, run: "
        fix = Advice(first, FINALIZE, " and then upgrade again", written_for=Here.shell)
        return Refusal(f"{headline}: it requires the feature flags {', '.join(missing)}", fix)
    return None


def _next(old: Series) -> tuple[Series, ...]:
    """Return the series that a rolling upgrade from `old` can reach in one step."""
    major, minor = old
    if old >= NEWEST:
        return (major, minor + 1), (major + 1, 0)
    return _SKIPS.get(old, ((major, minor + 1),))


def _path(old: Series, new: Series) -> list[Series]:
    """Return the shortest sequence of series from `old` to `new`, both included.

    It is cut off after 20, so that an absurd version number cannot make it endless.
    """
    path = [old]
    while path[-1] < new and len(path) < 20:
        path.append(max((step for step in _next(path[-1]) if step <= new), default=new))
    return path


def _required(wanted: Series) -> Flags:
    """Return the flags that must be enabled before this series can start."""
    return _up_to(_REQUIRED_SINCE, wanted)


def _up_to(table: Mapping[Series, str], wanted: Series) -> frozenset[str]:
    """Return the flags that the table lists for this series and all earlier ones."""
    return frozenset(name for since, names in table.items() if since <= wanted for name in names.split())


def _missing(wanted: Series, flags: Flags | None) -> list[str]:
    """Return the flags that this series requires and that are not among `flags`; none if those are unknown."""
    return [] if flags is None else sorted(_required(wanted) - flags)


def _oldest_with(flags: Flags | None) -> Series | None:
    """Return the oldest series that knows all these flags, or None if there are none."""
    if not flags:
        return None
    introduced_in = (_INTRODUCED.get(flag) or series(flag.removeprefix("rabbitmq_")) for flag in flags)
    return max(filter(None, introduced_in), default=(3, 10))


def _name(numbers: Series) -> str:
    """Format a series, as in "4.3"."""
    return f"{numbers[0]}.{numbers[1]}"
