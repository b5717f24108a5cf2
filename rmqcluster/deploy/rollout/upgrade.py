"""What a change of the RabbitMQ version adds to the plan of a rollout: refusals, warnings and advice. Pure.

A *series* is a version without its patch number, such as 4.1, and a *hop* is a change to another series. The parameter
`o` holds the reports of the platform and of the cluster; `o.deployment.version` is the wanted version. A *seat* is the
place of one possible member.
"""

from collections.abc import Iterable, Iterator

from rmqcluster.base.commands import FINALIZE, STATUS, Command
from rmqcluster.cluster.core import versions
from rmqcluster.cluster.core.queues.plugin_data import DRAIN, MANUAL
from rmqcluster.cluster.core.versions import KHEPRI
from rmqcluster.cluster.status.format import duration
from rmqcluster.deploy.rollout import named_version
from rmqcluster.deploy.rollout.model import Consent, Observed, Seat

STORE_CHOICE = (4, 2)  # the series whose `finalize` migrates to Khepri
BEFORE_KHEPRI = f"a plugin has data in Mnesia that the move to Khepri would delete: first {DRAIN}; see {MANUAL}"


def running(o: Observed) -> dict[str, str]:
    """Return the version of each member that serves, by node name. A member whose version is unknown is left out.

    The other members need no check here, because each supervisor refuses a disk that its RabbitMQ cannot open.
    """
    deployed_versions = {seat.node: seat.version for seat in o.deployment.seats if seat.deployed}
    serving_versions = {
        node: member.version or deployed_versions.get(node)
        for node, member in o.survey.members.items()
        if member.serves
    }
    return {node: version for node, version in serving_versions.items() if version}


def is_hop(o: Observed) -> bool:
    """Tell whether a member serves with another series than the wanted one."""
    target = versions.series(o.deployment.version)
    return target is not None and any(versions.series(version) != target for version in running(o).values())


def begins(o: Observed) -> bool:
    """Tell whether this is a hop that no member has made yet. Feature flags can be enabled only until one has."""
    target = versions.series(o.deployment.version)
    deployed_versions = [seat.version for seat in o.deployment.seats if seat.deployed]
    return is_hop(o) and target not in map(versions.series, [*running(o).values(), *deployed_versions])


def flags_to_enable(o: Observed) -> list[str]:
    """Return the feature flags to enable now, because RabbitMQ expects all stable flags to be enabled before a hop.

    Khepri's flag is left out: it starts a migration, which `finalize` makes on request.
    """
    return sorted((o.features.pending or frozenset()) - {KHEPRI}) if begins(o) else []


def change(o: Observed) -> str:
    """Return the plan's line about the change of version, or "" if none is known."""
    target = o.deployment.version
    current_versions = {
        seat.version or o.survey.member(seat.node).version for seat in o.deployment.seats if seat.deployed
    }
    old_versions = sorted(version for version in current_versions if version and version != target)
    return f"RabbitMQ: {', '.join(old_versions)} -> {target}" if target and old_versions else ""


def refusals(o: Observed) -> tuple[str, ...]:
    """Return why the serving members may not be restarted with the wanted version, each time with what to do."""
    target = o.deployment.version
    features = o.features
    if target is None:
        return ()
    unpermitted_features = features.deprecated and features.deprecated - o.deployment.permitted
    version_refusals = versions.upgrade_refusals(
        target, running(o), features.enabled, features.pending or frozenset(), unpermitted_features
    )
    if not version_refusals and begins(o) and features.pending is None:
        return (f"the feature flags could not be read, so the upgrade to {target} cannot be checked. See: {STATUS}",)
    # Series after STORE_CHOICE require Khepri. If a plugin's data is in the way of that move, say so first.
    is_khepri_blocked = (
        version_refusals and (versions.series(target) or STORE_CHOICE) > STORE_CHOICE and _would_lose_data(o)
    )
    return (
        *([BEFORE_KHEPRI] if is_khepri_blocked else []),
        *(f"{refusal.why}. To do: {refusal.fix}" for refusal in version_refusals),
    )


def protection_refusals(o: Observed) -> tuple[str, ...]:
    """Refuse a version that the operator has not named, if a new cluster would lack protections or an upgrade lose any.

    A cluster that merely starts again is not refused, nor an upgrade that a member has made already.
    """
    deployment = o.deployment
    present = [*running(o).values(), *(seat.version for seat in deployment.seats)]
    if not (deployment.is_new or versions.loses_protections(deployment.version, present)):
        return ()
    refusal = named_version.refusal(deployment.version, deployment.naming_advice)
    return (refusal,) if refusal else ()


def _would_lose_data(o: Observed) -> bool:
    """Tell whether the move to Khepri is still to come, and is known to delete a plugin's data."""
    return KHEPRI not in (o.features.enabled or ()) and o.features.has_unmigrated_data is True


def consent(o: Observed, seats: Iterable[Seat]) -> Consent | None:
    """Return the consent that starting these members needs: DOWNGRADE if one had a later patch release, else None.

    The members do not serve. So the downgrade is not refused, because it may be what fixes them.
    """
    return Consent.DOWNGRADE if _on_later_patch(o, seats) else None


def _on_later_patch(o: Observed, seats: Iterable[Seat]) -> list[Seat]:
    """Return those of these members that do not serve, and last ran a later patch release of the wanted series.

    A later series need not be considered, because a supervisor refuses to open such a volume.
    """
    target = o.deployment.version or ""
    serving = running(o)
    idle = [
        seat for seat in seats if seat.node not in serving and versions.series(seat.version) == versions.series(target)
    ]
    return [seat for seat in idle if seat.version and versions.is_older(target, seat.version)]


def _unconfirmed(o: Observed) -> Iterator[str]:
    """Yield a warning about what `refusals` cannot check, because it knows only the members that serve."""
    target = o.deployment.version
    wanted_seats = [seat for seat in o.deployment.seats if seat.wanted]
    to_deploy = [seat for seat in wanted_seats if seat.differences or not seat.deployed]
    if not to_deploy:
        return
    known_versions = {seat.version for seat in wanted_seats} - {None}
    if target is None:
        yield "the new RabbitMQ does not tell its version, so it is not checked. Make sure that it is no older release"
    elif downgraded := _on_later_patch(o, to_deploy):
        yield (
            f"RabbitMQ {target} is older than {downgraded[0].version}, which {downgraded[0].name} had. "
            f"RabbitMQ supports no downgrade: use {downgraded[0].version} or later if you can"
        )
    elif not running(o) and not (
        known_versions and all(_is_in_step(version or "", target) for version in known_versions)
    ):
        yield (
            f"no member tells its version, so the step to RabbitMQ {target} is not checked. A member refuses data of "
            "an unsuitable series, but not of a later patch release"
        )


def _is_in_step(version: str, target: str) -> bool:
    """Tell whether a volume's version is of the target's series, or is "", which stands for a blank volume."""
    return not version or versions.series(version) == versions.series(target)


def warnings(o: Observed) -> tuple[str, ...]:
    """Return the warnings about the wanted version: what could not be checked, and what will be turned off."""
    lines = [*_unconfirmed(o), versions.warning(o.deployment.version) if is_hop(o) else ""]
    if (is_hop(o) or not running(o)) and not protection_refusals(o):
        lines.append(versions.turned_off(o.deployment.version))
    if begins(o) and o.features.deprecated is None:
        lines.append("the running RabbitMQ does not tell which deprecated features are in use; read the release notes")
    if begins(o):
        lines.append(versions.undetectable(o.deployment.version))
    return tuple(filter(None, lines))


def way_back(messages_backup_at: object, now: float) -> tuple[str, ...]:
    """Return what a hop's plan says about the last backup with messages, given its Unix time, or 0 if there is none.

    There is nothing to say if that time is unknown, or if this RabbitMQ's messages cannot be saved.
    """
    if not isinstance(messages_backup_at, int):
        return ()
    command = Command("backup backups --messages --keep 7")
    if not messages_backup_at:
        return (f"No backup has the messages of all queues. To take one first, type:  {command}",)
    age = duration(now - messages_backup_at)
    return (f"The newest backup with messages is {age} old. To take another first, type:  {command}",)


def afterwards(o: Observed) -> tuple[str, ...]:
    """Return what the operator has to know and do after a hop. There is nothing for any other change."""
    if not is_hop(o):
        return ()
    migrates = versions.series(o.deployment.version) == STORE_CHOICE and KHEPRI not in (o.features.enabled or ())
    migration_note = " and migrates to Khepri, which 4.3 requires" if migrates else ""
    next_action = f"`{FINALIZE}` enables the new feature flags{migration_note}"
    if migrates and _would_lose_data(o):
        next_action = (
            f"`{FINALIZE} --keep-mnesia` enables the new feature flags. 4.3 requires Khepri, but {BEFORE_KHEPRI}"
        )
    return (f"A member that has run RabbitMQ {o.deployment.version} cannot go back.", f"Afterwards: {next_action}.")
