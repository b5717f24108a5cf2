"""Decides which RabbitMQ version may open which disk, run beside which peers, and be the target of an upgrade. Pure.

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
# The features that depend on RabbitMQ's internals, each with the newest series on which it runs. The first five
# are the janitor's.
_RUNS_UP_TO: dict[str, Series] = {
    "removing a lost member's temporary queues": NEWEST,
    "disconnecting clients that would wait for ever": NEWEST,
    "dropping the link to a frozen broker early": NEWEST,
    "keeping leaders on a slow link": NEWEST,
    "limiting the memory of a copy": NEWEST,
    "finding the replicas of deleted queues": NEWEST,
    "choosing classic for queues that cannot be quorum queues": NEWEST,
    "checking an upgrade's requirements": NEWEST,
    "recording purges and deletions of queues": NEWEST,
    "backing up and restoring messages": NEWEST,
    "moving messages inside the broker": NEWEST,
    "converting queues": NEWEST,
}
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
    (4, 4): "rabbitmq_4.3.0",  # an assumption, which applies to every series after the newest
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
# Deprecated features that are denied from that series on, and whose use RabbitMQ does not detect.
_UNDETECTABLE: dict[Series, str] = {
    (4, 3): "global QoS, x-queue-master-locator or AMQP 1.0 addresses of version 1",
}
KHEPRI = "khepri_db"
RECOMMENDED = "4.3.3"  # the first release with Ra 3.1.8 or later, which has Ra's fix 637 (`may_confirm_early`)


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


def can_run_janitor(version: str | None) -> bool:
    """Tell whether the janitor works on this version, whose internal records it has to know.

    4.2.3 is the first version that can delete a queue on the condition that it is still the same one.
    """
    own_series = series(version)
    return version is not None and own_series is not None and own_series <= NEWEST and not is_older(version, "4.2.3")


def can_detect_purges(version: str | None) -> bool:
    """Tell whether the functions that purge and delete a queue are known in this version."""
    own_series = series(version)
    return own_series is not None and own_series <= NEWEST


def may_confirm_early(version: str) -> bool:
    """Tell whether this version's Raft library, Ra, can confirm a message before a majority has stored it.

    The fault is that a follower whose log a new leader overwrites is counted as having stored the new entries. Ra 3.1.8
    fixes it, and the sources of Ra 2.2.0, 2.13.5 and 2.17.3 all have it. An unreadable version gives False.
    """
    return is_older(version, RECOMMENDED)


def is_older(version: str, than: str) -> bool:
    """Tell whether `version` is older than `than`.

    A `version` without a patch number stands for the latest release of its series. An unreadable one is not older.
    """
    numbers = _release(version)
    return numbers < _release(than)[: len(numbers)]


def warning(version: str | None) -> str:
    """Return a warning if the series of `version` is newer than `NEWEST`, or "" otherwise."""
    if (series(version) or NEWEST) <= NEWEST:
        return ""
    return (
        f"RabbitMQ {version} is newer than {_name(NEWEST)}, the newest series that this rmqcluster knows: an upgrade "
        "by one series is allowed, but its requirements are not checked. Read its release notes, and update rmqcluster"
    )


def turned_off(version: str | None) -> str:
    """Return a sentence that names the features that are off because `version` is too new, or "" if none is."""
    own_series = series(version)
    names = [name for name, newest in _RUNS_UP_TO.items() if own_series is not None and own_series > newest]
    if own_series is None or not names:
        return ""
    return f"RabbitMQ {_name(own_series)} is newer than this rmqcluster knows, so these are OFF: {', '.join(names)}"


def known_alternative(version: str | None) -> str:
    """Return how a new cluster gets a series that rmqcluster knows, or "" if `version` is of one."""
    if (series(version) or NEWEST) <= NEWEST:
        return ""
    known = _name(NEWEST)
    return (
        f"a cluster cannot go back to RabbitMQ {known} later. To begin with {known}, set RABBITMQ_SERIES={known} for a "
        "stack, or install and hold its package on plain hosts: see docs/versions.md#install-a-known-series"
    )


def undetectable(version: str | None) -> str:
    """Return a warning about what an upgrade to `version` may break unnoticed, or "" if nothing is known."""
    features = _UNDETECTABLE.get(series(version) or (0, 0))
    return f"RabbitMQ {version} denies clients that use {features}, and cannot tell if yours do" if features else ""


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
