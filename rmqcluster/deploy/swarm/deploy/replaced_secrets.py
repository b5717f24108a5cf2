"""Recognises a secret that was rotated out, so that files from before a rotation do not bring it back unnoticed.

A *version* of a secret is its name in Swarm, which contains a slow hash of the value and is public already. The version
of a CA is its fingerprint.

Replaced versions are recorded as the labels of the config `replaced.STACK`, which every manager can read. That config
does not have the stack's label, so it outlasts `down`, and the tidying up that earlier releases do.
"""

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime

from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.rollout.model import Deployment
from rmqcluster.deploy.rollout.rotation import AUTHORITY, CERTIFICATES, group_of
from rmqcluster.deploy.swarm.compose.stack_label import RENDERED_LABEL
from rmqcluster.deploy.swarm.deploy.up import Prepared
from rmqcluster.deploy.swarm.engine import containers, specs
from rmqcluster.deploy.swarm.engine.client import Engine, docker_errors
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, Service
from rmqcluster.deploy.swarm.project import applications
from rmqcluster.deploy.swarm.project.tls_stages import SERVERS, TRUSTS

VERSIONS_MAX = 2000  # only the newest are kept, which covers over a hundred rotations of all secrets
_TLS_KEYS = tuple(f"tls_{role}_key" for role in SERVERS)
# Versions by the key of a secret in the stack. Only the entry for the trusted CAs has several at the same time.
Versions = Mapping[str, frozenset[str]]


@dataclass(frozen=True, slots=True)
class ServiceSecrets:
    """The versions of secrets that one service has now, and those that Swarm still remembers it having."""

    now: Versions
    before: Versions


@dataclass(frozen=True, slots=True)
class SecretHistory:
    """The result of comparing the wanted secrets with the current and the former ones."""

    returning: tuple[str, ...]  # secrets whose wanted value was rotated out before, as `rotate` names them
    recorded: Mapping[str, str]  # version -> when it was found to be replaced
    replaced: frozenset[str]  # the versions that count as replaced once the wanted ones are deployed


def read(engine: Engine, prepared: Prepared, deployment: Deployment) -> SecretHistory:
    """Compare the wanted secrets with the record, and with what the services have and had. Nothing is changed."""
    project = prepared.project
    declared = prepared.stack["secrets"]
    names = {key: name for key, name in project.secret_variables().items() if group_of(name)}
    names |= {key: CERTIFICATES for key in _TLS_KEYS if project.tls and key in declared}
    wanted = {key: frozenset({declared[key]["name"]}) for key in names}
    if project.tls:
        names[AUTHORITY] = AUTHORITY
        wanted[AUTHORITY] = project.tls.trust[BROKER_ROLE].trusts
    rotating = deployment.intent.rotating
    arriving = {name for name, version in rotating.items() if version == deployment.fingerprints.get(name, "")}
    services = [_held(engine, service) for service in engine.services(project.stack).values()]
    recorded = recorded_versions(engine, project.stack)
    if services and prepared.applications is not None:
        passwords = {key: declared[key]["name"] for key in names if applications.is_password(key)}
        services = _with_brokers(services, passwords, engine.secrets(project.stack).keys() - recorded.keys())
    return compared(wanted, names, services, recorded, arriving)


def recorded_versions(engine: Engine, stack: str) -> Mapping[str, str]:
    """Return the versions that are recorded as replaced, each with the time at which that was found."""
    config = specs.find_config(engine, _record_name(stack))
    return specs.labels_of(config) if config else {}


def of_services(engine: Engine, stack: str) -> set[str]:
    """Return the versions that the stack's services have, and those that Swarm remembers them having."""
    services = [_held(engine, service) for service in engine.services(stack).values()]
    return {
        version
        for service in services
        for versions in (*service.now.values(), *service.before.values())
        for version in versions
    }


def _with_brokers(
    services: list[ServiceSecrets], passwords: Mapping[str, str], unreplaced: Collection[str]
) -> list[ServiceSecrets]:
    """Add the versions of the applications' passwords that the brokers may have, as if those were a service.

    What the members have and had says little, because these passwords change without a restart. But one that was
    applied has its secret in Swarm, among the `unreplaced`. `passwords` has the wanted version by key.
    """
    applied = {key for key, version in passwords.items() if version in unreplaced}
    in_brokers = _by_key(
        (key, version) for key, wanted in passwords.items() for version in containers.versions(wanted, unreplaced)
    )
    histories = (
        ServiceSecrets(service.now, {key: versions for key, versions in service.before.items() if key not in applied})
        for service in services
    )
    return [*histories, ServiceSecrets(in_brokers, {})]


def compared(
    wanted: Versions,
    names: Mapping[str, str],
    services: list[ServiceSecrets],
    recorded: Mapping[str, str],
    arriving: set[str],
) -> SecretHistory:
    """Work out which wanted secrets are returning, and which versions are replaced. This does no I/O.

    `names` has the name that `rotate` uses for each key. `arriving` names the secrets that an unfinished rotation is
    bringing in. A service that was rolled back has had those too, which does not make them old.
    """
    returning = set()
    replaced = set(recorded)
    for key, versions in wanted.items():
        users = [service for service in services if key in service.now]
        former = {version for user in users for version in user.before.get(key, frozenset()) - user.now[key]}
        new = {version for version in versions if not users or any(version not in user.now[key] for user in users)}
        if new & recorded.keys() or (new & former and names[key] not in arriving):
            returning.add(names[key])
        replaced |= former.union(*(user.now[key] for user in users))
    return SecretHistory(tuple(sorted(returning)), recorded, frozenset(replaced.difference(*wanted.values())))


def record(engine: Engine, stack: str, history: SecretHistory) -> None:
    """Store the replaced versions in Swarm.

    Call this before the first service changes, so that an interrupted rotation is recorded too.
    """
    now = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"
    dated = sorted((history.recorded.get(version, now), version) for version in history.replaced)
    labels = {version: date for date, version in dated[-VERSIONS_MAX:]}
    if labels == history.recorded:
        return
    if config := specs.find_config(engine, _record_name(stack)):
        specs.relabel_config(engine, config, labels)
        return
    with docker_errors():
        engine.api.create_config(_record_name(stack), b"secrets that were rotated out: see the labels\n", labels=labels)


def forget(engine: Engine, stack: str) -> None:
    """Delete the stack's record of replaced secrets."""
    if config := specs.find_config(engine, _record_name(stack)):
        engine.remove_configs([str(config["ID"])])


def _record_name(stack: str) -> str:
    return f"replaced.{stack}"


def _held(engine: Engine, service: Service) -> ServiceSecrets:
    """Return the versions of secrets that a service has and had.

    Earlier releases kept no record, so the former ones are taken from the service's previous labels and its last tasks,
    which Swarm still has.
    """
    tasks = engine.tasks(service.id)
    current = _in_labels(service.labels)
    # An unreadable label does not mean that the service has no secrets, so look at its tasks then.
    if all(key == AUTHORITY for key, _ in current):
        current += [pair for task in tasks if not task.is_unwanted for pair in task.secrets]
    mounted = (pair for task in tasks for pair in task.secrets)
    return ServiceSecrets(_by_key(current), _by_key([*_in_labels(service.previous_labels), *mounted]))


def _in_labels(labels: Mapping[str, str]) -> list[tuple[str, str]]:
    """Return the (key, version) pairs that a service's labels name, including its trusted CAs."""
    pairs = [(AUTHORITY, fingerprint) for fingerprint in labels.get(TRUSTS, "").split()]
    with suppress(ValueError, KeyError, TypeError):  # the service was deployed by other means
        described = dict(parse_json(labels.get(RENDERED_LABEL, ""))["names"])
        pairs += [(key, name) for key, name in described.items() if isinstance(name, str) and key != AUTHORITY]
    return pairs


def _by_key(pairs: Iterable[tuple[str, str]]) -> Versions:
    versions: dict[str, frozenset[str]] = {}
    for key, version in pairs:
        versions[key] = versions.get(key, frozenset()) | {version}
    return versions
