"""Recognises a secret that was rotated out, so that files from before a rotation do not bring it back unnoticed.

A version of a secret is its name in Swarm, which has a slow hash of the value and is public already; that of a CA is
its fingerprint. Replaced versions are the labels of a config that every manager reads. It does not have the stack's
label, so it outlasts `down`, and the tidying up of earlier releases.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime

from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.rollout.model import Deployment
from rmqcluster.deploy.rollout.rotation import AUTHORITY, CERTIFICATES, group_of
from rmqcluster.deploy.swarm.compose.stack_label import RENDERED_LABEL
from rmqcluster.deploy.swarm.deploy.up import Prepared
from rmqcluster.deploy.swarm.engine import specs
from rmqcluster.deploy.swarm.engine.client import Engine, docker_errors
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, Service
from rmqcluster.deploy.swarm.project.tls_stages import SERVERS, TRUSTS

VERSIONS_MAX = 2000  # the newest are kept: over a hundred rotations of everything
_TLS_KEYS = tuple(f"tls_{role}_key" for role in SERVERS)
Versions = Mapping[str, frozenset[str]]  # by the key of a secret in the stack; several only for the trusted CAs


@dataclass(frozen=True, slots=True)
class ServiceSecrets:
    """What one service has, and what Swarm still remembers that it had."""

    now: Versions
    before: Versions


@dataclass(frozen=True, slots=True)
class SecretHistory:
    returning: tuple[str, ...]  # the wanted secrets that were rotated out, as `rotate` names them
    recorded: Mapping[str, str]  # version -> when it was found to be replaced
    replaced: frozenset[str]  # the versions that are, once the wanted ones are deployed


def read(engine: Engine, prepared: Prepared, deployment: Deployment) -> SecretHistory:
    """Changes nothing."""
    project, declared = prepared.project, prepared.stack["secrets"]
    names = {key: name for key, name in project.secret_variables().items() if group_of(name)}
    names |= {key: CERTIFICATES for key in _TLS_KEYS if project.tls and key in declared}
    wanted = {key: frozenset({declared[key]["name"]}) for key in names}
    if project.tls:
        names[AUTHORITY], wanted[AUTHORITY] = AUTHORITY, project.tls.trust[BROKER_ROLE].trusts
    rotating = deployment.intent.rotating
    arriving = {name for name, version in rotating.items() if version == deployment.fingerprints.get(name, "")}
    record = specs.find_config(engine, _record_name(project.stack))
    services = [_held(engine, service) for service in engine.services(project.stack).values()]
    return compared(wanted, names, services, specs.labels_of(record) if record else {}, arriving)


def compared(
    wanted: Versions,
    names: Mapping[str, str],
    services: list[ServiceSecrets],
    recorded: Mapping[str, str],
    arriving: set[str],
) -> SecretHistory:
    """Pure. `arriving` names what an unfinished rotation brings: a service that was rolled back has had that, too."""
    returning, replaced = set(), set(recorded)
    for key, versions in wanted.items():
        users = [service for service in services if key in service.now]
        former = {version for user in users for version in user.before.get(key, frozenset()) - user.now[key]}
        new = {version for version in versions if not users or any(version not in user.now[key] for user in users)}
        if new & recorded.keys() or (new & former and names[key] not in arriving):
            returning.add(names[key])
        replaced |= former.union(*(user.now[key] for user in users))
    return SecretHistory(tuple(sorted(returning)), recorded, frozenset(replaced.difference(*wanted.values())))


def record(engine: Engine, stack: str, history: SecretHistory) -> None:
    """Before the first service changes, so that an interrupted rotation counts as well."""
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
    if config := specs.find_config(engine, _record_name(stack)):
        engine.remove_configs([str(config["ID"])])


def _record_name(stack: str) -> str:
    return f"replaced.{stack}"


def _held(engine: Engine, service: Service) -> ServiceSecrets:
    """Earlier releases kept no record, but Swarm has a service's previous description and its last tasks."""
    tasks, now = engine.tasks(service.id), _in_labels(service.labels)
    if all(key == AUTHORITY for key, _ in now):  # a label that cannot be read does not mean that it has no secrets
        now += [pair for task in tasks if not task.is_unwanted for pair in task.secrets]
    mounted = (pair for task in tasks for pair in task.secrets)
    return ServiceSecrets(_by_key(now), _by_key([*_in_labels(service.previous_labels), *mounted]))


def _in_labels(labels: Mapping[str, str]) -> list[tuple[str, str]]:
    pairs = [(AUTHORITY, fingerprint) for fingerprint in labels.get(TRUSTS, "").split()]
    with suppress(ValueError, KeyError, TypeError):  # it was deployed by other means
        described = dict(parse_json(labels.get(RENDERED_LABEL, ""))["names"])
        pairs += [(key, name) for key, name in described.items() if isinstance(name, str) and key != AUTHORITY]
    return pairs


def _by_key(pairs: Iterable[tuple[str, str]]) -> Versions:
    versions: dict[str, frozenset[str]] = {}
    for key, version in pairs:
        versions[key] = versions.get(key, frozenset()) | {version}
    return versions
