"""What `up` deploys: the project with this Swarm's images and limits, once all prerequisites are there."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property, partial

from rmqcluster.base.commands import BUILD, DOWN, UP
from rmqcluster.base.config import table
from rmqcluster.base.config.container_setup import is_rendered_member
from rmqcluster.base.config.files import read_bytes
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.timed_http import connect
from rmqcluster.deploy.rollout.files import permitted_features
from rmqcluster.deploy.swarm.compose import by_hand, stack_file, stack_label
from rmqcluster.deploy.swarm.deploy import tls
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.engine.client import Engine, docker_errors
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, MEMBERS, ROLE_LABEL, Service
from rmqcluster.deploy.swarm.images import image_facts
from rmqcluster.deploy.swarm.images import names as images
from rmqcluster.deploy.swarm.images.image_facts import ImageFacts
from rmqcluster.deploy.swarm.images.names import Chosen
from rmqcluster.deploy.swarm.project import preflight, settings
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.errors import ConfigurationError

PORT_SECONDS = 1.0  # until a silent port counts as free
NOFILE, NOFILE_WANTED = "BROKER_NOFILE", 65536


@dataclass(frozen=True, slots=True)
class HandedDefinitions:
    """What a running cluster can take without a restart."""

    content: bytes = field(repr=False)
    quorum_vhosts: str
    configs: frozenset[str]  # the keys under which the stack declares the file


@dataclass(frozen=True)
class Prepared:
    """A project with what depends on this Swarm: images by digest or id, limits."""

    given: Project  # as the operator wrote it
    project: Project
    chosen: tuple[Chosen, ...]
    stack: stack_file.Stack
    version: str | None = None  # of RabbitMQ in the members' image
    labels: Mapping[str, Mapping[str, str]] = field(default_factory=dict)  # of services, on their images
    member_image: ImageFacts = field(default_factory=ImageFacts)

    @cached_property
    def largest(self) -> stack_file.Stack:
        """With every possible member: those beyond the size are deployed only in order to leave."""
        more = self.project.render(len(MEMBERS))
        return {**more, "services": {**more["services"], **self.stack["services"]}}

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
        """None unless all members have the same, from a file here."""
        services = {name: self.stack["services"][name] for name in stack_file.brokers(self.stack)}
        paths = {self.project.members_file(self.stack, table.DEFINITIONS, name) for name in services}
        settings = {str(one["environment"].get(table.QUORUM_VHOSTS.name) or "none") for one in services.values()}
        if len(paths) != 1 or len(settings) != 1 or (path := paths.pop()) is None:
            return None
        declared = self.stack["configs"].items()
        keys = [key for key, one in declared if one.get("file") and self.project.directory / one["file"] == path]
        return HandedDefinitions(read_bytes(path), settings.pop(), frozenset(keys))

    def deployable(self, stack: stack_file.Stack) -> stack_file.Stack:
        """With the labels by which the next deployment tells what differs."""
        marked = stack_file.marked(stack)
        for name, service in marked["services"].items():
            service["deploy"]["labels"] |= self.labels.get(name, {})
            service["deploy"]["labels"] |= by_hand.volumes_label(stack, self.project.stack, service)
        return marked


def prepare(project: Project, engine: Engine) -> Prepared:
    """Check all prerequisites. Raises ConfigurationError with all that are missing and their fixes."""
    if any(map(_signs_nothing, engine.services(project.stack).values())):
        raise ConfigurationError(
            f"the members of stack {project.stack} run an older rmqcluster that does not sign what it writes to Redis. "
            f"Old and new ones do not trust each other, so they cannot be replaced one by one. Run `{DOWN}`, then "
            f"`{UP}`: the volumes stay, with all messages, and the cluster is unavailable for about a minute"
        )
    chosen, missing = images.of_project(project, engine.image)
    given, project = project, project.having({one.variable: one.reference for one in chosen})
    stack = check(project, engine, missing)
    if (project := tls.settled(project, engine)).tls:
        stack = project.render()
    if NOFILE not in project.variables:
        limit = containers.open_files_limit(engine, next(one.reference for one in chosen if one.variable == "IMAGE"))
        project = project.having({NOFILE: str(min(NOFILE_WANTED, limit))})
        stack = project.render()
    facts = image_facts.inspect(engine, stack["services"][MEMBERS[0]]["image"]) or ImageFacts()
    labels = image_facts.service_labels(engine, project.render(len(MEMBERS)))
    return Prepared(given, project, tuple(chosen), stack, facts.rabbitmq_version, labels, facts)


def _signs_nothing(service: Service) -> bool:
    label = service.labels.get(stack_file.RENDERED_LABEL)
    return service.labels.get(ROLE_LABEL) == BROKER_ROLE and stack_label.signs_nothing(label)


def check(project: Project, engine: Engine, missing_images: Sequence[str] = ()) -> stack_file.Stack:
    """Swarm, secrets, placements, settings; the stack as it would be. Raises ConfigurationError, as `prepare`."""
    images.variant(project.variables)
    trouble = engine.swarm_trouble()
    if trouble:
        raise ConfigurationError(f"not ready: {trouble}")
    project = tls.settled(project, engine)
    stack, nodes = project.render(), engine.nodes()
    refuse_plain_stack(project.stack, stack, engine.services(project.stack))
    missing = [*preflight.secrets(project.without_secrets()), *preflight.images(missing_images)]
    missing += preflight.placements(stack["services"], nodes, single_host=project.is_single_host)
    missing += preflight.one_host(nodes) if project.is_single_host else []
    missing += preflight.names(project.stack, project.network, engine.network_owners(project.network))
    held = {name: one.ports.values() for name, one in engine.services(project.stack).items()}
    missing += preflight.ports(stack["services"], nodes, held, answers)
    leaving = {name: ports for name, ports in held.items() if name not in stack["services"]}
    missing += preflight.own_servers(project.variables, leaving, nodes)
    made = {stack["secrets"][key]["name"] for key in project.secret_variables()}
    missing += preflight.externals(stack, made, partial(_exists, engine))
    if missing:
        raise ConfigurationError("\n".join(["not ready:", *(f"  {one.what}. Type:  {one.fix}" for one in missing)]))
    settings.check(project, stack)
    return stack


def refuse_plain_stack(name: str, stack: stack_file.Stack, services: Mapping[str, Service]) -> None:
    """Raises ConfigurationError if `up` would replace services of a stack that was deployed from another file."""
    replaced = sorted(services.keys() & stack["services"].keys())
    if replaced and not any(map(_is_rendered, services.values())):
        raise ConfigurationError(
            f"stack {name} was deployed from another file, and `up` would give {', '.join(replaced)} other secrets "
            "and volumes. Nothing was done. Change that stack with docker stack deploy. For a new cluster beside it, "
            "set another STACK in .env"
        )


def _is_rendered(service: Service) -> bool:
    if service.labels.keys() & {ROLE_LABEL, stack_file.RENDERED_LABEL}:
        return True
    variables = parse_json(service.template)[0]["ContainerSpec"].get("Env") or ()
    return is_rendered_member([line.partition("=")[0] for line in variables])


def _exists(engine: Engine, kind: str, name: str) -> bool:
    """Does Swarm have a secret, config or network with this name, of whichever stack?"""
    if kind == "network":
        return bool(engine.network_owners(name))
    with docker_errors():
        found = (engine.api.secrets if kind == "secret" else engine.api.configs)(filters={"name": name})
    return any(one["Spec"]["Name"] == name for one in found)  # the filter matches by prefix


def answers(host: str, port: int) -> bool:
    """Does anything there accept connections?"""
    with suppress(OSError), connect(host, port, PORT_SECONDS):
        return True
    return False


def broker_image(project: Project, engine: Engine) -> str:
    """The image that the members run, else their image on this host. Raises ConfigurationError."""
    services = engine.services(project.stack).values()
    deployed = [one.image for one in services if one.labels.get(ROLE_LABEL) == BROKER_ROLE]
    chosen, _ = images.choose(project.variables, engine.image)
    found = [*deployed, *(one.reference for one in chosen if one.variable == "IMAGE")]
    if not found:
        raise ConfigurationError(
            f"this host does not have the members' image, which is needed for this. Type:  {BUILD}"
        )
    return found[0]
