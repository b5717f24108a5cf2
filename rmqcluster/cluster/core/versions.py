"""Which RabbitMQ may open which disk, and run beside which peers. Pure.

RabbitMQ does not always refuse by itself: one 4.3 node among 4.1 nodes migrates their metadata, after which they
confirm messages and drop them. The tables follow its upgrade guide and the feature flags that its source requires.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from rmqcluster.base.commands import CONVERT_ALL, FINALIZE
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, DiskKind

Series = tuple[int, int]
Flags = frozenset[str]

NEWEST: Series = (4, 3)
# A conversion calls RabbitMQ's internal functions, and its fence depends on how each protocol logs in. Raise this when
# tests/operate/conversion passes on the new series. In 4.4, STOMP is to have no channels.
NEWEST_FENCED: Series = (4, 3)
# What depends on RabbitMQ's internals, each with the newest series on which it runs. The janitor does the first four.
_RUNS_UP_TO: dict[str, Series] = {
    "removing a lost member's temporary queues": NEWEST,
    "disconnecting clients that would wait for ever": NEWEST,
    "dropping the link to a frozen broker early": NEWEST,
    "keeping leaders on a slow link": NEWEST,
    "checking an upgrade's requirements": NEWEST,
    "moving messages inside the broker": NEWEST,
    "converting queues": NEWEST_FENCED,
}
_SKIPS: dict[Series, tuple[Series, ...]] = {(3, 13): ((4, 0), (4, 1), (4, 2)), (4, 0): ((4, 1), (4, 2))}
_REQUIRED_SINCE: dict[Series, str] = {
    (3, 11): "implicit_default_bindings maintenance_mode_status quorum_queue user_limits virtual_host_metadata",
    (3, 12): "classic_mirrored_queue_version classic_queue_type_delivery_support direct_exchange_routing_v2 "
    "feature_flags_v2 listener_records_in_ets stream_queue stream_single_active_consumer tracking_records_in_ets",
    (4, 0): "message_containers restart_streams stream_filtering stream_sac_coordinator_unblock_group "
    "stream_update_config_command",
    (4, 3): "khepri_db message_containers_deaths_v2 quorum_queue_non_voters rabbitmq_4.0.0 rabbitmq_4.1.0 "
    "rabbitmq_4.2.0",
    (4, 4): "rabbitmq_4.3.0",  # assumed of every series after the newest
}
# From 4.0 on, each series has a flag with its number.
_INTRODUCED: dict[str, Series] = {
    "feature_flags_v2": (3, 11),
    "restart_streams": (3, 12),
    "message_containers": (3, 13),
}
# Stable in every release of that series, and not enabled by an upgrade. Only a broker knows all its flags.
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
# RabbitMQ detects the use of these two only, and does not boot while it uses one that it denies.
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
# Denied from that series on, and their use is not detected.
_UNDETECTABLE: dict[Series, str] = {
    (4, 3): "global QoS, x-queue-master-locator or AMQP 1.0 addresses of version 1",
}
KHEPRI = "khepri_db"
RECOMMENDED = "4.3.3"  # the first with Ra 3.1.8 or later, and so with its pull request 637


@dataclass(frozen=True, slots=True)
class Refusal:
    """Why a version may not start, and the supported way."""

    why: str
    fix: str


def series(version: str | None) -> Series | None:
    """(major, minor), for comparing; None when the version is unknown."""
    match = re.match(r"(\d+)\.(\d+)", version or "")
    return (int(match[1]), int(match[2])) if match else None


def has_khepri(flags: frozenset[str] | None) -> bool | None:
    """Is the metadata in Khepri, according to the enabled feature flags? None if those are unknown."""
    return None if flags is None else KHEPRI in flags


def can_run_janitor(version: str | None) -> bool:
    """Is this a version whose internal records the janitor knows?

    4.2.3 is the first that can delete a queue on the condition that it is still the same one.
    """
    known = series(version)
    return version is not None and known is not None and known <= NEWEST and not is_older(version, "4.2.3")


def may_confirm_early(version: str) -> bool:
    """Can a follower whose log a new leader overwrites be counted as having stored the new entries?

    Ra 2.2.0, 2.13.5 and 2.17.3 were read, and have the fault that Ra 3.1.8 fixes. An unreadable version is not named.
    """
    return is_older(version, RECOMMENDED)


def is_older(version: str, than: str) -> bool:
    """A version that names no patch release stands for the latest of its series."""
    mine = _release(version)
    return mine < _release(than)[: len(mine)]


def warning(version: str | None) -> str:
    """Of a series that the tables do not know; "" otherwise."""
    if (series(version) or NEWEST) <= NEWEST:
        return ""
    return (
        f"RabbitMQ {version} is newer than {_name(NEWEST)}, the newest series that this rmqcluster knows: an upgrade "
        "by one series is allowed, but its requirements are not checked. Read its release notes, and update rmqcluster"
    )


def turned_off(version: str | None) -> str:
    """Names the protections and features that are off because `version` is too new; "" if none is."""
    mine = series(version)
    names = [name for name, newest in _RUNS_UP_TO.items() if mine is not None and mine > newest]
    if mine is None or not names:
        return ""
    return f"RabbitMQ {_name(mine)} is newer than this rmqcluster knows, so these are OFF: {', '.join(names)}"


def undetectable(version: str | None) -> str:
    """What an upgrade to `version` may break without any check noticing; "" if nothing is known."""
    features = _UNDETECTABLE.get(series(version) or (0, 0))
    return f"RabbitMQ {version} denies clients that use {features}, and cannot tell if yours do" if features else ""


def pending_flags(version: str | None, enabled: Flags | None) -> Flags | None:
    """The flags of its series that a cluster on `version` has yet to enable, as far as the tables know."""
    mine = series(version)
    if mine is None or enabled is None:
        return None
    return _up_to(_OPTIONAL_SINCE, mine) - enabled


def upgrade_refusals(
    target: str, running: Mapping[str, str | None], enabled: Flags | None, pending: Flags, deprecated: Flags | None
) -> list[Refusal]:
    """Why the members may not be restarted, one by one, with `target`. `running` has the versions of their brokers.

    The caller enables `pending` first, except Khepri. `deprecated` are the features in use, without those that the new
    configuration permits. Unknown flags or features refuse only a step that depends on them. Without a known
    version there is nothing to refuse, and the caller has to say that nothing was checked.
    """
    new = series(target)
    known = {node: (found, version) for node, version in running.items() if version and (found := series(version))}
    if new is None or not known:
        return []
    (old, oldest), (latest, newest) = (pick(known.values(), key=lambda one: _release(one[1])) for pick in (min, max))
    if is_older(target, newest):
        why = f"RabbitMQ {target} is older than {newest}, which runs: RabbitMQ supports no downgrade"
        return [Refusal(why, f"use {newest} or later, or move definitions and messages to a new cluster")]
    if old == new or (latest == new and new in _next(old)):  # a member that runs it shows that the cluster suits it
        return []
    what = f"RabbitMQ {oldest} cannot be upgraded to {target}"
    if old != latest != new:
        steps = " -> ".join(map(_name, _path(latest, new)))
        fix = f"first upgrade all members to {newest}, then {steps}; before each step run: {FINALIZE}"
        return [Refusal(f"{what}: {_name(old)} and {_name(latest)} run side by side already", fix)]
    if old == (3, 13) and KHEPRI in (enabled or ()):
        fix = "move definitions and messages to a new cluster"
        return [Refusal(f"{what}: it uses the experimental Khepri of 3.13", fix)]
    if new not in _next(old):
        steps = " -> ".join(map(_name, _path(old, new)))
        fix = f"upgrade all members step by step, {steps}; after each step run: {FINALIZE}"
        return [Refusal(f"{what}: that skips a series", fix)]
    flags = None if enabled is None else enabled | (pending - {KHEPRI})
    return [*_flag_refusals(what, old, new, flags), *_deprecation_refusals(what, old, new, deprecated)]


def _flag_refusals(what: str, old: Series, new: Series, flags: Flags | None) -> Iterator[Refusal]:
    then = f"upgrade {_name(old)} -> {_name(new)}"
    if flags is None and _required(new) != _required(old):
        yield Refusal(f"{what}: its feature flags are unknown", f"when all members serve, {then}")
    missing = set(_missing(new, flags))
    if KHEPRI in missing:
        yield Refusal(f"{what}: that requires Khepri, and the cluster uses Mnesia", f"run: {FINALIZE} and then {then}")
    if others := missing - {KHEPRI}:
        fix = f"upgrade to the last release of {_name(old)} and run: {FINALIZE} and then {then}"
        yield Refusal(f"{what}: that requires the feature flags {', '.join(sorted(others))}", fix)


def _deprecation_refusals(what: str, old: Series, new: Series, used: Flags | None) -> Iterator[Refusal]:
    then = f"upgrade {_name(old)} -> {_name(new)}"
    for feature, (since, fix) in _DENIED_SINCE.items():
        if not old < since <= new:
            continue
        if used is None:
            yield Refusal(f"{what}: it is unknown whether {feature} is in use", f"when all members serve, {then}")
        elif feature in used:
            why = f"{what}: the deprecated feature {feature} is in use, which {_name(new)} denies"
            yield Refusal(why, f"{fix.format(convert=CONVERT_ALL)}; then {then}")


def _release(version: str) -> tuple[int, ...]:
    """(major, minor, patch), without the patch if it names none."""
    found = re.match(r"(\d+)\.(\d+)(?:\.(\d+))?", version)
    return tuple(int(number) for number in found.groups() if number) if found else ()


def disk_refusal(version: str | None, last_version: str | None, flags: Flags | None) -> Refusal | None:
    """May `version` open a disk with these enabled flags, on which `last_version` last served? Unknown passes.

    Flags alone give only the oldest series that can have written the disk, as an upgrade enables none.
    """
    mine, recorded = series(version), series(last_version)
    theirs = max(filter(None, (recorded, _oldest_with(flags))), default=None)
    if mine is None or theirs is None or mine == theirs:
        return None
    exact = theirs == recorded
    what = f"RabbitMQ {version} cannot open this volume, which " + (
        f"RabbitMQ {last_version} wrote" if exact else f"has the feature flags of RabbitMQ {_name(theirs)}"
    )
    if mine < theirs:
        return Refusal(f"{what}: there is no downgrade", f"start it with RabbitMQ {_name(theirs)} again")
    if not exact and mine <= NEWEST and not _missing(mine, flags):
        return None
    back = f"RabbitMQ {_name(theirs)}" if exact else "its previous RabbitMQ"
    return _upgrade_refusal(what, back, theirs, mine, flags)


def peer_refusal(version: str | None, peers: Iterable[Announcement], *, joins: bool) -> Refusal | None:
    """May `version` start beside these running members? A node that `joins` has no disk to tell it their flags."""
    mine = series(version)
    running = sorted(((found, peer) for peer in peers if (found := series(peer.version))), key=lambda pair: pair[0])
    if mine is None:
        return None
    # A member that runs my series shows that the cluster's flags suit it.
    needs_flags = joins and all(theirs != mine for theirs, _ in running)
    for theirs, peer in running:
        if theirs != mine and (refusal := _beside(f"RabbitMQ {version}", mine, theirs, peer, needs_flags)):
            return refusal
    return None


def join_refusal(node: str, announced: Iterable[Announcement]) -> str:
    """Why `node` could not join the running members with the version that it announces; "" if it could."""
    everybody = {one.node: one for one in announced}
    said = everybody.pop(node, None)
    refusal = peer_refusal(said.version if said else None, filter(is_running_member, everybody.values()), joins=True)
    return f"{refusal.why}; {refusal.fix}" if refusal else ""


def is_running_member(peer: Announcement) -> bool:
    return peer.broker is BrokerPhase.READY and peer.disk in (DiskKind.DATA, DiskKind.UNMARKED) and peer.held is None


def _beside(me: str, mine: Series, theirs: Series, peer: Announcement, needs_flags: bool) -> Refusal | None:
    what, back = f"{me} cannot join RabbitMQ {peer.version} on {peer.node}", f"RabbitMQ {_name(theirs)}"
    flags = peer.flags
    if mine > theirs:
        certain = _required(theirs) if flags is None and needs_flags else flags
        return _upgrade_refusal(what, back, theirs, mine, certain)
    oldest = _oldest_with(flags) or (theirs if needs_flags else mine)
    if theirs in _next(mine) and oldest <= mine:
        return None
    blank = "" if theirs in _next(mine) else " and a blank volume"
    return Refusal(f"{what}: it is too old for that cluster", f"start it with {back}{blank}")


def _upgrade_refusal(what: str, back: str, old: Series, new: Series, flags: Flags | None) -> Refusal | None:
    if old == (3, 13) and "khepri_db" in (flags or ()):
        fix = f"start it with {back}, and move definitions and messages to a new cluster"
        return Refusal(f"{what}: the experimental Khepri of 3.13 cannot be upgraded", fix)
    if new not in _next(old):
        path = " -> ".join(map(_name, _path(old, new)))
        fix = f"start it with {back}, then upgrade all members step by step, {path}; before each step run: {FINALIZE}"
        return Refusal(f"{what}: that upgrade skips a series", fix)
    if missing := _missing(new, flags):
        fix = f"start it with {back}; when all members serve, run: {FINALIZE} and then upgrade again"
        return Refusal(f"{what}: it requires the feature flags {', '.join(missing)}", fix)
    return None


def _next(old: Series) -> tuple[Series, ...]:
    """The series that a rolling upgrade reaches in one step."""
    major, minor = old
    if old >= NEWEST:
        return (major, minor + 1), (major + 1, 0)
    return _SKIPS.get(old, ((major, minor + 1),))


def _path(old: Series, new: Series) -> list[Series]:
    """The fewest steps; at most 20, whatever number a version has."""
    path = [old]
    while path[-1] < new and len(path) < 20:
        path.append(max((step for step in _next(path[-1]) if step <= new), default=new))
    return path


def _required(wanted: Series) -> Flags:
    return _up_to(_REQUIRED_SINCE, wanted)


def _up_to(table: Mapping[Series, str], wanted: Series) -> frozenset[str]:
    return frozenset(name for since, names in table.items() if since <= wanted for name in names.split())


def _missing(wanted: Series, flags: Flags | None) -> list[str]:
    return [] if flags is None else sorted(_required(wanted) - flags)


def _oldest_with(flags: Flags | None) -> Series | None:
    """The oldest series that knows all these flags."""
    if not flags:
        return None
    found = (_INTRODUCED.get(flag) or series(flag.removeprefix("rabbitmq_")) for flag in flags)
    return max(filter(None, found), default=(3, 10))


def _name(one: Series) -> str:
    return f"{one[0]}.{one[1]}"
