"""Says how clients connect, for `env`, `haproxy`, `ui` and the end of `up`, on any kind of deployment."""

import os
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from shlex import quote

import click

from rmqcluster.base.commands import STATUS, Command
from rmqcluster.base.steps import to_paste
from rmqcluster.broker.conf import haproxy
from rmqcluster.cli.app_environment import AppEnvironment, ReadByShell, say_left_out
from rmqcluster.cli.terminal import say
from rmqcluster.deploy.pki import client_trust
from rmqcluster.errors import ExitCode, WrongArgument
from rmqcluster.operate.targets.base import ClusterTarget

# OpenSSL reads the first, and with it Python, Ruby and PHP. Node.js reads only the second.
TRUST_VARIABLES = ("SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS")
# Makes Celery compare the certificate with the host in its URL. It keeps the first host that it has tried, so this
# suits only members that share their names.
CELERY_CHECKS_NAME = '{"server_hostname": None}'
PORT_MAX = 65535


@dataclass(frozen=True, slots=True)
class ClientAccess:
    """How an application reaches the cluster from this shell."""

    urls: Sequence[str]  # alternatives, as shell code to be put between double quotes
    trust_file: Path | None = None  # None without TLS, or if the CA is not here
    celery_options: str = CELERY_CHECKS_NAME

    def environment(self) -> AppEnvironment:
        """Return the variables for `env`. Celery's is not among them, since it overrides an application's broker."""
        variables: AppEnvironment = {"AMQP_URL": ReadByShell(f'"{self.urls[0]}"')} if self.urls else {}
        return variables | dict.fromkeys(TRUST_VARIABLES if self.trust_file else (), str(self.trust_file))

    def paragraphs(self, remark: str = "") -> list[str]:
        """Return what `up` prints for AMQP clients, Celery and our library. `remark` is added to the first heading."""
        library = to_paste("Connect rmqcluster's client library", f'eval "$({Command("env")})"')
        if not self.urls:
            return [library]
        trust = [f"{name}={quote(str(self.trust_file))}" for name in TRUST_VARIABLES if self.trust_file]
        return [
            to_paste(f"Connect any AMQP client{remark}", " ".join([f'export AMQP_URL="{self.urls[0]}"', *trust])),
            to_paste("Connect Celery", " ".join([f'export CELERY_BROKER_URL="{";".join(self.urls)}"', *trust[:1]])),
            *([celery_notice(self.celery_options)] if self.trust_file else []),
            library,
        ]


def celery_notice(options: str) -> str:
    """Return the line with the setting without which Celery accepts any server that has a trusted certificate."""
    return f"Celery verifies the server only with this setting:  broker_use_ssl = {options}"


def ui_notice() -> str:
    """Return the line that leads to the addresses which `up` leaves out."""
    return f"Consoles, logins and the ports of other protocols:  {Command('ui')}"


def trust_file(ca: Path, directory: Path) -> Path | None:
    """Return a file in `directory` that has this CA and the public ones. If there can be none, say why."""
    try:
        return client_trust.write(ca, directory).absolute()
    except OSError as error:
        say_left_out(TRUST_VARIABLES[0], f"{error.strerror}: {error.filename}. Have your clients trust {ca}")
        return None


def print_haproxy(setup: haproxy.ProxySetup, port_offset: int) -> int:
    """Print a configuration for HAProxy that listens on the members' ports plus `port_offset`. Return the exit code.

    Raises WrongArgument if that gives a port that is too high.
    """
    listeners = [replace(listener, port=listener.port + port_offset) for listener in setup.listeners]
    if too_high := [listener.name for listener in listeners if listener.port > PORT_MAX]:
        raise WrongArgument(f"--port-offset moves the port of {too_high[0]} beyond {PORT_MAX}. Give a smaller one")
    click.echo(haproxy.configuration(replace(setup, listeners=listeners)), nl=False)
    return int(ExitCode.OK)


def print_consoles(target: ClusterTarget, consoles: Sequence[str], notes: Sequence[str]) -> int:
    """Print the output of `ui`, open the first console if there is a display, and return the exit code.

    Each of `consoles` has a member's name, and then its URL.
    """
    say("\n".join(consoles) or target.how_to_start() or f"no broker of {target.name} is seen to run. Type:  {STATUS}")
    click.echo("\n".join(notes))
    if consoles and os.environ.get("DISPLAY"):
        click.launch(consoles[0].split()[1])
    return int(ExitCode.OK if consoles else ExitCode.UNAVAILABLE)
