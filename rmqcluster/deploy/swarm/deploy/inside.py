"""Runs commands inside the running stack, where its network and its secrets are available.

A command runs in the service's own container if that is on this host. Otherwise it runs in a *one-shot* container: a
temporary copy of the service, without its data, that Swarm starts on this host.
"""

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from typing import Any

from rmqcluster.base.commands import UP, Here
from rmqcluster.base.process import programs
from rmqcluster.base.process.programs import Completed
from rmqcluster.base.strict_json import parse_json
from rmqcluster.cluster.core.hosts import COMMAND_VARIABLE, MEMBERS_VARIABLE, STACK_VARIABLE
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import BROKERS as BROKERS
from rmqcluster.deploy.swarm.facts import MEMBERS, EngineUnavailable, Missing
from rmqcluster.deploy.swarm.project.ports import REDIS_PORTS
from rmqcluster.deploy.swarm.project.tls_stages import TLS_CA_FILE

REDIS = "redis"
POSTGRES = "postgres"
SCHEDULER = "scheduler"
# These scripts read the passwords from the container's secrets, so that none appears in a command line.
_REDIS_CLI = (
    "user=admin; file=/run/secrets/redis_admin_pass; "
    '[ -e "$file" ] || { user=default; file=/run/secrets/redis_pass; }; '  # an old stack file has no admin user
    f'[ ! -e /run/secrets/tls_redis_cert ] || set -- --tls --cacert {TLS_CA_FILE} -p {REDIS_PORTS.tls} "$@"; '
    'REDISCLI_AUTH="$(cat "$file")" exec redis-cli -h redis --user "$user" "$@"'
)
_POSTGRES_TOOL = (
    'export PGPASSWORD="$(cat "$POSTGRES_PASSWORD_FILE")" PGDATABASE="$POSTGRES_DB" PGCONNECT_TIMEOUT=5; '
    f"[ ! -e /run/secrets/tls_postgres_cert ] || export PGSSLMODE=verify-full PGSSLROOTCERT={TLS_CA_FILE}; "
    'tool=$1; shift; exec "$tool" -h postgres -U "$POSTGRES_USER" "$@"'
)
# A one-shot container has no volume, so its home has no cookie yet.
_WRITE_COOKIE = (
    '[ -s "$HOME/.erlang.cookie" ] || (umask 077 && cat /run/secrets/rabbitmq_erlang_cookie >"$HOME/.erlang.cookie"); '
)
_MEMBER_SHELL = _WRITE_COOKIE + (
    'cd /tmp; echo "rmqcluster status; rabbitmqctl -n rabbit@rabbitmq1 cluster_status"; '
    "exec $(command -v bash || echo sh)"
)
MEMBER_SHELL = ("sh", "-c", _MEMBER_SHELL)
# It has no broker either, so a tool that names no node talks to the first member that answers.
_BROKER_TOOL = _WRITE_COOKIE + (
    f'for node in $(echo "${MEMBERS_VARIABLE}" | tr , " "); do export RABBITMQ_NODENAME="$node"; '
    'rabbitmqctl ping --timeout 10 </dev/null >/dev/null 2>&1 && break; done; exec "$@"'
)


def broker_tool(*argv: str) -> list[str]:
    """Return the command that runs a tool such as rabbitmqctl in a member's container, or in a one-shot container."""
    return ["sh", "-c", _BROKER_TOOL, "rabbitmq", *argv]


def redis_cli(*arguments: str) -> list[str]:
    """Return the command that runs redis-cli against the stack's Redis, for a container of that service."""
    return ["sh", "-c", _REDIS_CLI, "redis-cli", *arguments]


def postgres_tool(tool: str, *arguments: str) -> list[str]:
    """Return the command that runs a tool such as psql against the stack's PostgreSQL, in a container of it."""
    return ["sh", "-c", _POSTGRES_TOOL, "postgres", tool, *arguments]


class Inside(ExitStack):
    """Runs commands in the containers of one stack. Its methods may raise EngineUnavailable.

    One-shot containers are kept until `close`, so that a command that polls needs only one. One that has ended is
    replaced.
    """

    def __init__(self, engine: Engine, stack: str) -> None:
        super().__init__()
        self.engine = engine
        self.stack = stack
        self._one_shots: dict[str, str] = {}  # container ids, by the service that each stands in for

    def container(self, *services: str) -> str:
        """Return the container of the first of these services that runs on this host, or else a one-shot container."""
        for service in services:
            container = containers.local(self.engine, self.stack, service)
            if container is not None:
                return container
        return self.one_shot(*services)

    def one_shot(self, *services: str) -> str:
        """Return a one-shot container that stands in for the first of these services that is deployed.

        It outlives a restart of that service. Raises Missing if none of them is deployed.
        """
        deployed = self.engine.services(self.stack)
        chosen = next((service for service in services if service in deployed), None)
        if chosen is None:
            subject = "rabbitmq" if services[0] in MEMBERS else " and ".join(services)
            raise Missing(f"{subject} of stack {self.stack} is not deployed. Type:  {UP}")
        if chosen not in self._one_shots or not containers.is_running(self.engine, self._one_shots[chosen]):
            nodes = ",".join(f"rabbit@{name}" for name in MEMBERS if name in deployed)
            overrides = containers.Overrides(environment={MEMBERS_VARIABLE: nodes} if chosen in MEMBERS else {})
            starter = containers.one_shot(self.engine, self.stack, chosen, overrides=overrides)
            self._one_shots[chosen] = self.enter_context(starter)
        return self._one_shots[chosen]

    def run(self, service: str, argv: Sequence[str]) -> Completed:
        """Run a command in the service's container, or in a one-shot container that stands in for it."""
        return containers.run(self.engine, self.container(service), argv)

    def member(self, *argv: str, seconds: float | None = None) -> Completed:
        """Run a command in a member's container, or in a one-shot container that stands in for a member."""
        return containers.run(self.engine, self.container(*MEMBERS), argv, seconds, self._operators_shell)

    def rmqcluster(self, *arguments: str) -> Completed:
        """Run a command of rmqcluster where `member` would run it."""
        return self.member("rmqcluster", *arguments)

    @property
    def _operators_shell(self) -> dict[str, str]:
        """Variables that make a command name the stack in its questions, and give advice that works on this host."""
        return {STACK_VARIABLE: self.stack, COMMAND_VARIABLE: Here.shell.prefix}

    def status(self) -> Mapping[str, Any] | None:
        """Return the parsed output of `status --json`, or None while no member answers."""
        try:
            document = parse_json(self.rmqcluster("status", "--json").out)
        except (EngineUnavailable, ValueError):
            return None
        return document if isinstance(document, dict) else None

    def attach(self, services: Sequence[str], argv: Sequence[str], *, terminal: bool = False) -> int:
        """Run a command for one of these services with this process' own input and output, and return its exit code."""
        return self.attach_to(self.container(*services), argv, terminal=terminal)

    def attach_to(
        self, container: str, argv: Sequence[str], *, terminal: bool, variables: Mapping[str, str] | None = None
    ) -> int:
        """Run a command in this container with this process' own input and output, and return its exit code."""
        flags = ["-i", "-t"] if terminal else ["-i"]
        flags += [f"--env={name}={value}" for name, value in {**self._operators_shell, **(variables or {})}.items()]
        command = [self.engine.program(), "exec", *flags, container, *argv]
        return programs.attach(command, self.engine.program_environment())
