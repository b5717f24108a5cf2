"""Queries inside the stack: in the containers of this host, else in one-shot containers in their place."""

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

REDIS, POSTGRES, SCHEDULER = "redis", "postgres", "scheduler"
# Passwords come from the container's secrets, and are in no argument.
_REDIS_CLI = (
    "user=admin; file=/run/secrets/redis_admin_pass; "
    '[ -e "$file" ] || { user=default; file=/run/secrets/redis_pass; }; '  # a stack deployed by an older version
    f'[ ! -e /run/secrets/tls_redis_cert ] || set -- --tls --cacert {TLS_CA_FILE} -p {REDIS_PORTS.tls} "$@"; '
    'REDISCLI_AUTH="$(cat "$file")" exec redis-cli -h redis --user "$user" "$@"'
)
_POSTGRES_TOOL = (
    'export PGPASSWORD="$(cat "$POSTGRES_PASSWORD_FILE")" PGDATABASE="$POSTGRES_DB" PGCONNECT_TIMEOUT=5; '
    f"[ ! -e /run/secrets/tls_postgres_cert ] || export PGSSLMODE=verify-full PGSSLROOTCERT={TLS_CA_FILE}; "
    'tool=$1; shift; exec "$tool" -h postgres -U "$POSTGRES_USER" "$@"'
)
# A one-shot container has no volume, so its home has no cookie yet.
_MEMBER_SHELL = (
    '[ -s "$HOME/.erlang.cookie" ] || (umask 077 && cat /run/secrets/rabbitmq_erlang_cookie >"$HOME/.erlang.cookie"); '
    'cd /tmp; echo "rmqcluster status; rabbitmqctl -n rabbit@rabbitmq1 cluster_status"; '
    "exec $(command -v bash || echo sh)"
)
MEMBER_SHELL = ("sh", "-c", _MEMBER_SHELL)


def redis_cli(*arguments: str) -> list[str]:
    return ["sh", "-c", _REDIS_CLI, "redis-cli", *arguments]


def postgres_tool(tool: str, *arguments: str) -> list[str]:
    return ["sh", "-c", _POSTGRES_TOOL, "postgres", tool, *arguments]


class Inside(ExitStack):
    """One-shot containers are kept until `close`, so that a watcher needs only one; one that has ended is replaced.

    Methods raise EngineUnavailable.
    """

    def __init__(self, engine: Engine, stack: str) -> None:
        super().__init__()
        self.engine, self.stack = engine, stack
        self._visits: dict[str, str] = {}

    def container(self, *services: str) -> str:
        """One of these services on this host, else a one-shot container in place of the first that is deployed."""
        for service in services:
            found = containers.local(self.engine, self.stack, service)
            if found is not None:
                return found
        return self.one_shot(*services)

    def one_shot(self, *services: str) -> str:
        """A container in place of the first of these that is deployed; it outlives a restart of that service."""
        deployed = self.engine.services(self.stack)
        chosen = next((service for service in services if service in deployed), None)
        if chosen is None:
            what = "rabbitmq" if services[0] in MEMBERS else " and ".join(services)
            raise Missing(f"{what} of stack {self.stack} is not deployed. Type:  {UP}")
        if chosen not in self._visits or not containers.is_running(self.engine, self._visits[chosen]):
            nodes = ",".join(f"rabbit@{name}" for name in MEMBERS if name in deployed)
            own = containers.Overrides(environment={MEMBERS_VARIABLE: nodes} if chosen in MEMBERS else {})
            visit = containers.one_shot(self.engine, self.stack, chosen, overrides=own)
            self._visits[chosen] = self.enter_context(visit)
        return self._visits[chosen]

    def run(self, service: str, argv: Sequence[str]) -> Completed:
        return containers.run(self.engine, self.container(service), argv)

    def member(self, *argv: str, seconds: float | None = None) -> Completed:
        """Run a command in the place of a member."""
        return containers.run(self.engine, self.container(*MEMBERS), argv, seconds, self._operators_shell)

    def rmqcluster(self, *arguments: str) -> Completed:
        return self.member("rmqcluster", *arguments)

    @property
    def _operators_shell(self) -> dict[str, str]:
        """With these, a command's questions name the stack, and its advice can be pasted on this host."""
        return {STACK_VARIABLE: self.stack, COMMAND_VARIABLE: Here.shell.prefix}

    def status(self) -> Mapping[str, Any] | None:
        """`status --json`; None while no member answers."""
        try:
            found = parse_json(self.rmqcluster("status", "--json").out)
        except (EngineUnavailable, ValueError):
            return None
        return found if isinstance(found, dict) else None

    def attach(self, services: Sequence[str], argv: Sequence[str], *, terminal: bool = False) -> int:
        """A command with this process' own input and output; its exit code."""
        return self.attach_to(self.container(*services), argv, terminal=terminal)

    def attach_to(
        self, container: str, argv: Sequence[str], *, terminal: bool, variables: Mapping[str, str] | None = None
    ) -> int:
        flags = ["-i", "-t"] if terminal else ["-i"]
        flags += [f"--env={name}={value}" for name, value in {**self._operators_shell, **(variables or {})}.items()]
        command = [self.engine.program(), "exec", *flags, container, *argv]
        return programs.attach(command, self.engine.program_environment())
