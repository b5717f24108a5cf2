"""Words how other people's clients connect, for `env` and for the end of `up`, on any platform."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from shlex import quote

from rmqcluster.base.commands import Command
from rmqcluster.base.steps import to_paste
from rmqcluster.cli.app_environment import AppEnvironment, ReadByShell, say_left_out
from rmqcluster.deploy.pki import client_trust

# OpenSSL reads the first, and with it Python, Ruby and PHP. Node.js reads only the second.
TRUST_VARIABLES = ("SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS")
# Makes Celery compare the certificate with the host in its URL. It keeps the first host that it has tried, so this
# suits only members that share their names.
CELERY_CHECKS_NAME = '{"server_hostname": None}'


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
