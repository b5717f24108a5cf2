"""Checks the prerequisites of `up`, and prepares the stack that it deploys.

A `Project` is only the stack files with their variables. `prepare` adds what depends on this Swarm: the exact images,
the TLS stage, and the limit of open files.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, field
from functools import cached_property, partial

from rmqcluster.base.commands import BUILD
from rmqcluster.base.config import table
from rmqcluster.base.config.container_setup import is_rendered_member
from rmqcluster.base.config.files import read_bytes
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.timed_http import connect
from rmqcluster.deploy import releases
from rmqcluster.deploy.rollout.files import permitted_features
from rmqcluster.deploy.swarm.compose import by_hand, stack_file
from rmqcluster.deploy.swarm.compose.stack_label import ServiceChange
from rmqcluster.deploy.swarm.deploy import backups, tls
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.engine.client import Engine, docker_errors
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, MEMBERS, ROLE_LABEL, Service
from rmqcluster.deploy.swarm.images import image_facts
from rmqcluster.deploy.swarm.images import names as images
from rmqcluster.deploy.swarm.images.image_facts import ImageFacts
from rmqcluster.deploy.swarm.images.names import Chosen
from rmqcluster.deploy.swarm.project import applications, preflight, settings
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.errors import ConfigurationError

PORT_SECONDS = 1.0  # a port that does not answer within this time counts as free
NOFILE = "BROKER_NOFILE"
NOFILE_WANTED = 65536


@dataclass(frozen=True, slots=True)
class HandedDefinitions:
    """The definitions file and its setting, which can be handed to a running cluster without a restart."""

    content: bytes = field(repr=False)
    quorum_vhosts: str
    configs: frozenset[str]  # the keys under which the stack declares the file


@dataclass(frozen=True)
class Prepared:
    """The wanted stack, completed with what depends on this Swarm, such as images by digest or id, and limits."""

    given: Project  # the project as the operator wrote it
    project: Project  # the same, with the images, TLS and limits filled in
    chosen: tuple[Chosen, ...]  # the images
    stack: stack_file.Stack  # rendered from `project`
    version: str | None = None  # of RabbitMQ in the members' image
    labels: Mapping[str, Mapping[str, str]] = field(default_factory=dict)  # by service: labels that describe its image
    member_image: ImageFacts = field(default_factory=ImageFacts)
    # By service and label. Each turn of a rollout asks several times for each service.
    _changes: dict[tuple[str, str | None], list[ServiceChange] | None] = field(
        default_factory=dict, init=False, repr=False, compare=False
    )

    def changes(self, service: Service) -> list[ServiceChange] | None:
        """Return what a deployment would change in this service, or None if its label does not say what it has."""
        label = service.labels.get(stack_file.RENDERED_LABEL)
        if (service.name, label) not in self._changes:
            wanted = stack_file.described(self.largest, service.name)
            self._changes[service.name, label] = stack_file.differences(wanted, label, self.secret_values)
        return copy(self._changes[service.name, label])

    @cached_property
    def largest(self) -> stack_file.Stack:
        """The stack with every possible member. Those beyond the wanted size are deployed only to leave."""
        full_size = self.project.render(len(MEMBERS))
        return {**full_size, "services": {**full_size["services"], **self.stack["services"]}}

    @cached_property
    def secret_values(self) -> set[str]:
        return self.project.secret_values()

    @cached_property
    def permitted(self) -> frozenset[str]:
        """The deprecated features that the members' configuration allows."""
        file = self.project.members_file(self.stack, table.CONFIG_FILE)
        return permitted_features(read_bytes(file) if file else b"", self.project.variables)

    @cached_property
    def definitions(self) -> HandedDefinitions | None:
        """The members' definitions, or None unless all members get the same ones, from a file on this host."""
        services = {name: self.stack["services"][name] for name in stack_file.brokers(self.stack)}
        paths = {self.project.members_file(self.stack, table.DEFINITIONS, name) for name in services}
        settings = {
            str(service["environment"].get(table.QUORUM_VHOSTS.name) or "none") for service in services.values()
        }
        if len(paths) != 1 or len(settings) != 1 or (path := paths.pop()) is None:
            return None
        declared = self.stack["configs"].items()
        keys = [
            key for key, config in declared if config.get("file") and self.project.directory / config["file"] == path
        ]
        return HandedDefinitions(read_bytes(path), settings.pop(), frozenset(keys))

    @cached_property
    def applications(self) -> Mapping[str, str] | None:
        """The variables of the applications' accounts, or None unless they can be handed over with the definitions."""
        return applications.wanted_variables(self.project, self.stack) if self.definitions else None

    def deployable(self, stack: stack_file.Stack) -> stack_file.Stack:
        """Return the stack with the labels from which the next deployment can tell what has changed."""
        marked = stack_file.marked(stack)
        for name, service in marked["services"].items():
            service["deploy"]["labels"] |= self.labels.get(name, {})
            service["deploy"]["labels"] |= by_hand.volumes_label(stack, self.project.stack, service)
        return marked


def prepare(project: Project, engine: Engine) -> Prepared:
    """Check all prerequisites, and return the stack that is to be deployed.

    Nothing is deployed, but certificates that are due are issued. Raises ConfigurationError as `check` does, and also
    if the members' image has an rmqcluster that is too old.
    """
    chosen, missing = images.of_project(project, engine.image)
    original = project
    project = project.having({image.variable: image.reference for image in chosen})
    stack = check(project, engine, missing)
    if (project := tls.settled(project, engine)).tls:
        stack = project.render()
    if NOFILE not in project.variables:
        member_image = next(image.reference for image in chosen if image.variable == "IMAGE")
        limit = containers.open_files_limit(engine, member_image)
        project = project.having({NOFILE: str(min(NOFILE_WANTED, limit))})
        stack = project.render()
    if (project := backups.settled(project, original, engine)).backups:
        stack = project.render()
    facts = image_facts.inspect(engine, stack["services"][MEMBERS[0]]["image"]) or ImageFacts()
    if releases.is_too_old(facts.release):
        raise ConfigurationError(
            f"the members' image has rmqcluster {facts.release}, which is too old to deploy. Type:  {BUILD}"
        )
    labels = image_facts.service_labels(engine, project.render(len(MEMBERS)))
    return Prepared(original, project, tuple(chosen), stack, facts.rabbitmq_version, labels, facts)


def check(project: Project, engine: Engine, missing_images: Sequence[str] = ()) -> stack_file.Stack:
    """Check the Swarm, the secrets, placements, ports and settings, and return the stack as it would be deployed.

    This issues any certificates that are due. Raises ConfigurationError. The prerequisites that `preflight` finds
    missing are reported together, with their fixes. Any other problem, such as one with the Swarm or TLS, is reported
    alone.
    """
    images.variant(project.variables)  # raises if the variant is unknown
    trouble = engine.swarm_trouble()
    if trouble:
        raise ConfigurationError(f"not ready: {trouble}")
    project = tls.settled(project, engine)
    stack = project.render()
    nodes = engine.nodes()
    refuse_plain_stack(project.stack, stack, engine.services(project.stack))
    missing = [*preflight.secrets(project.without_secrets()), *preflight.images(missing_images)]
    missing += preflight.placements(stack["services"], nodes, single_host=project.is_single_host)
    missing += preflight.one_host(nodes) if project.is_single_host else []
    missing += preflight.names(project.stack, project.network, engine.network_owners(project.network))
    held_ports = {name: service.ports.values() for name, service in engine.services(project.stack).items()}
    missing += preflight.ports(stack["services"], nodes, held_ports, answers)
    leaving = {name: ports for name, ports in held_ports.items() if name not in stack["services"]}
    missing += preflight.own_servers(project.variables, leaving, nodes)
    own_secrets = {stack["secrets"][key]["name"] for key in project.secret_variables()}
    missing += preflight.externals(stack, own_secrets, partial(_exists, engine))
    if missing:
        raise ConfigurationError("\n".join(["not ready:", *(f"  {item.what}. Type:  {item.fix}" for item in missing)]))
    settings.check(project, stack)
    return stack


def refuse_plain_stack(name: str, stack: stack_file.Stack, services: Mapping[str, Service]) -> None:
    """Raise ConfigurationError if `up` would replace the services of a stack that was deployed from another file."""
    replaced = sorted(services.keys() & stack["services"].keys())
    if replaced and not any(map(_is_rendered, services.values())):
        raise ConfigurationError(
            f"stack {name} was deployed from another file, and `up` would give {', '.join(replaced)} other secrets "
            "and volumes. Nothing was done. Change that stack with docker stack deploy. For a new cluster beside it, "
            "set another STACK in .env"
        )


def _is_rendered(service: Service) -> bool:
    """Tell whether the service was deployed from our stack files, going by its labels or else by its variables."""
    if service.labels.keys() & {ROLE_LABEL, stack_file.RENDERED_LABEL}:
        return True
    variables = parse_json(service.template)[0]["ContainerSpec"].get("Env") or ()
    return is_rendered_member([line.partition("=")[0] for line in variables])


def _exists(engine: Engine, kind: str, name: str) -> bool:
    """Tell whether Swarm has a secret, config or network with this name, in whichever stack."""
    if kind == "network":
        return bool(engine.network_owners(name))
    with docker_errors():
        matches = (engine.api.secrets if kind == "secret" else engine.api.configs)(filters={"name": name})
    return any(match["Spec"]["Name"] == name for match in matches)  # the filter matches by prefix


def answers(host: str, port: int) -> bool:
    """Tell whether anything accepts connections at this host and port."""
    with suppress(OSError), connect(host, port, PORT_SECONDS):
        return True
    return False


def broker_image(project: Project, engine: Engine) -> str:
    """Return the image that the members run, or else the one that they would get from this host.

    Raises ConfigurationError if there is neither.
    """
    services = engine.services(project.stack).values()
    deployed = [service.image for service in services if service.labels.get(ROLE_LABEL) == BROKER_ROLE]
    chosen, _ = images.choose(project.variables, engine.image)
    candidates = [*deployed, *(image.reference for image in chosen if image.variable == "IMAGE")]
    if not candidates:
        raise ConfigurationError(
            f"this host does not have the members' image, which is needed for this. Type:  {BUILD}"
        )
    return candidates[0]
