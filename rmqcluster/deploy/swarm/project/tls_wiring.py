"""Configures TLS in the services of a normalised stack, in place. It does no I/O.

It needs nothing about TLS in the stack files, so the files of any release work. The servers are the members, Redis and
PostgreSQL; the clients are the schedulers and workers. `TlsStage` explains the stages.
"""

import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from rmqcluster.base.commands import Command
from rmqcluster.base.config import parse, table
from rmqcluster.base.config.settings import TlsMode, TlsSettings
from rmqcluster.broker.conf.distribution import TOOL_ARGUMENTS, tool_arguments
from rmqcluster.deploy.pki.model import PublicCertificate
from rmqcluster.deploy.rollout.tls import TlsStage
from rmqcluster.deploy.swarm.compose.stack_file import role
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, POSTGRES_ROLE, REDIS_ROLE, STREAM_PORT, member_number
from rmqcluster.deploy.swarm.project.ports import AMQP_PORTS, CONSOLE_PORTS, REDIS_PORTS, STREAM_TLS_PORT
from rmqcluster.deploy.swarm.project.tls_stages import CLIENTS, PUBLIC_SECRETS, SERVERS, TLS_CA_FILE, TlsSetup
from rmqcluster.deploy.swarm.project.wiring import Wiring, given
from rmqcluster.errors import ConfigurationError

_SCRATCH = "/tmp"  # noqa: S108 - a tmpfs of PostgreSQL's container alone
_OWN_KEY = f"{_SCRATCH}/tls.key"
_RULES = f"{_SCRATCH}/pg_hba.conf"
# PostgreSQL has to own its key file. A secret's owner can only be given as a uid, which differs between images,
# so the key is copied instead.
_COPY_KEY = f"(umask 077 && cat /run/secrets/tls_postgres_key >{_OWN_KEY})"
# This puts rules that reject plain connections in front of pg_hba.conf, where the first matching rule wins. At
# the very first start the volume has no such file yet, so default rules follow instead.
_REFUSE_PLAIN = (
    "{ printf 'hostnossl %s all all reject\\n' all replication; "
    'if [ -e "$PGDATA/pg_hba.conf" ]; then cat "$PGDATA/pg_hba.conf"; '
    "else printf '%s\\n' 'local all all trust' 'host all all all scram-sha-256'; fi; "
    f"}} >{_RULES}"
)


def wire(wired: Wiring, setup: TlsSetup) -> None:
    """Give each server and client its TLS labels, certificates, settings and ports.

    In the stage UNUSED, the clients get nothing. Raises ConfigurationError for a service that cannot be given TLS.
    """
    services = wired.stack["services"]
    own_servers = {name for name, service in services.items() if role(service) == name}
    for name, service in services.items():
        service_role = role(service)
        if service_role not in SERVERS and (service_role not in CLIENTS or setup.stage is TlsStage.UNUSED):
            continue
        service["deploy"]["labels"] |= setup.labels(service_role)
        _mount(wired, service, "tls_ca", setup.ca)
        if service_role in CLIENTS:
            _client(name, service, has_postgres=POSTGRES_ROLE in own_servers)
            continue
        owner = name if name in setup.files else service_role
        files = setup.files[owner]
        cert = _mount(wired, service, f"tls_{owner}_cert", str(files.cert), f"tls_{service_role}_cert")
        key = _mount(wired, service, f"tls_{owner}_key", str(files.key), f"tls_{service_role}_key")
        if service_role == BROKER_ROLE:
            _member(name, service, setup.stage, (cert, key), has_redis=REDIS_ROLE in own_servers)
            if setup.public:
                _public_certificate(wired, name, service, setup.public)
        elif service_role == REDIS_ROLE:
            _redis(service, setup.stage, cert, key)
        else:
            _postgres(service, setup.stage, cert)
        _publish(wired.variables, name, service, setup.stage)


def close_plain_streams(wired: Wiring) -> None:
    """Lead each member's published stream port to the TLS listener.

    The port on the host keeps its number, because the members advertise it to clients.
    """
    for service in wired.stack["services"].values():
        for port in service.get("ports", ()) if role(service) == BROKER_ROLE else ():
            if port["target"] == STREAM_PORT:
                port["target"] = STREAM_TLS_PORT


def _mount(wired: Wiring, service: dict[str, Any], key: str, file: str, target: str = "") -> str:
    """Declare a file as the secret `key`, mount it into the service, and return its path in the container.

    `target` is the name of the file there, by default `key`.
    """
    if wired.stack["secrets"].setdefault(key, {"file": file}) != {"file": file}:
        raise ConfigurationError(f"compose.yml: secrets.{key}: TLS in .env needs this name. Rename that secret")
    mount = key if target in ("", key) else {"source": key, "target": target}
    service["secrets"] = [*(other for other in service.get("secrets", ()) if other != mount), mount]
    return f"/run/secrets/{target or key}"


def _set(name: str, service: dict[str, Any], values: Mapping[str, str]) -> None:
    """Set variables of a service. Raises ConfigurationError if the stack files give one of them another value."""
    for variable, value in values.items():
        if (service["environment"].get(variable) or value) != value:
            raise ConfigurationError(
                f"services.{name}: TLS in .env sets {variable}, and so do the stack's files. Remove it from those"
            )
        service["environment"][variable] = value


def _member(name: str, service: dict[str, Any], stage: TlsStage, files: tuple[str, str], *, has_redis: bool) -> None:
    """Set a member's TLS variables. `files` has the paths of its certificate and its key."""
    values = {table.TLS.name: "only" if stage is TlsStage.ONLY else "both", table.TLS_CA.name: TLS_CA_FILE}
    values |= {table.TLS_CERT.name: files[0], table.TLS_KEY.name: files[1]}
    environment = service["environment"]
    is_redis_external = (
        environment.keys() & {"REDIS_URL", "REDIS_URL_FILE"} or environment.get("REDIS_HOST") != REDIS_ROLE
    )
    if has_redis and not is_redis_external and stage is not TlsStage.UNUSED:
        values |= {table.REDIS_TLS.name: "1", table.REDIS_PORT.name: str(REDIS_PORTS.tls)}
    _set(name, service, values)
    if stage is TlsStage.ONLY:  # rabbitmqctl needs TLS too, when the operator runs it in the container
        tls = TlsSettings(TlsMode.ONLY, Path(TLS_CA_FILE), Path(files[0]), Path(files[1]))
        environment[TOOL_ARGUMENTS] = tool_arguments(tls, str(environment.get(TOOL_ARGUMENTS) or ""))


def _public_certificate(wired: Wiring, name: str, service: dict[str, Any], public: PublicCertificate) -> None:
    """Give a member the certificate that it offers to clients outside the stack."""
    cert_secret, key_secret = PUBLIC_SECRETS
    cert = _mount(wired, service, cert_secret, str(public.cert))
    key = _mount(wired, service, key_secret, str(public.key))
    _set(name, service, {table.TLS_PUBLIC_CERT.name: cert, table.TLS_PUBLIC_KEY.name: key})


def _client(name: str, service: dict[str, Any], *, has_postgres: bool) -> None:
    """Make a scheduler or worker use TLS towards the brokers, and towards the stack's own PostgreSQL."""
    values = {table.TLS_CA.name: TLS_CA_FILE}
    servers = str(service["environment"].get(table.SERVERS.name) or "")
    if "amqps://" not in servers or "amqp://" in servers:
        values[table.SERVERS.name] = "dns+amqps://rabbitmq"
    if has_postgres and service["environment"].get("POSTGRES_HOST") == POSTGRES_ROLE:
        values |= {"PGSSLMODE": "verify-full", "PGSSLROOTCERT": TLS_CA_FILE}
    _set(name, service, values)
    # A worker gets these options in its URL. As variables, they would also apply to the application's own
    # database.
    database = str(service["environment"].get(table.WORKER_DATABASE.name) or "")
    if has_postgres and f"@{POSTGRES_ROLE}:" in database and "?" not in database:
        service["environment"][table.WORKER_DATABASE.name] = f"{database}?sslmode=verify-full&sslrootcert={TLS_CA_FILE}"


def _redis(service: dict[str, Any], stage: TlsStage, cert: str, key: str) -> None:
    """Add the TLS options to Redis' command and to its health check.

    The start script of every release hands its arguments to Redis, where they win over redis.conf.
    """
    options = ["--tls-port", str(REDIS_PORTS.tls), "--tls-cert-file", cert, "--tls-key-file", key]
    options += ["--tls-auth-clients", "no", *(["--port", "0"] if stage is TlsStage.ONLY else [])]
    service["command"] = [*_arguments(REDIS_ROLE, service), *options]
    if test := service.get("healthcheck", {}).get("test"):
        tls_cli = ["redis-cli", "--tls", "--cacert", TLS_CA_FILE, "-p", str(REDIS_PORTS.tls)]
        check = ["CMD-SHELL", test] if isinstance(test, str) else test
        if check[0] == "CMD-SHELL":
            check = [argument.replace(tls_cli[0], " ".join(tls_cli)) for argument in check]
        else:
            check = [
                replacement for argument in check for replacement in (tls_cli if argument == tls_cli[0] else [argument])
            ]
        service["healthcheck"] = {**service["healthcheck"], "test": check}


def _postgres(service: dict[str, Any], stage: TlsStage, cert: str) -> None:
    """Add the TLS settings to PostgreSQL's command, and wrap its entrypoint to prepare the files that they name."""
    has_scratch = not service.get("read_only") or any(
        mount["target"] == _SCRATCH for mount in service.get("volumes", ())
    )
    if not service.get("user") or not has_scratch:
        raise ConfigurationError(
            f"services.postgres: for TLS it needs `user: postgres` and a tmpfs at {_SCRATCH}. Add them to compose.yml, "
            f"or take this version's files:  {Command('init --overwrite')}"
        )
    steps = [_COPY_KEY]
    settings = ["ssl=on", f"ssl_cert_file={cert}", f"ssl_key_file={_OWN_KEY}"]
    if stage is TlsStage.ONLY:
        steps = [*steps, _REFUSE_PLAIN]
        settings = [*settings, f"hba_file={_RULES}"]
    service["command"] = [
        *_arguments(POSTGRES_ROLE, service),
        *(argument for setting in settings for argument in ("-c", setting)),
    ]
    entrypoint = _as_list(service.get("entrypoint")) or ["docker-entrypoint.sh"]
    service["entrypoint"] = ["/bin/sh", "-c", " && ".join([*steps, 'exec "$@"']), "tls", *entrypoint]


def _as_list(command: str | list[str] | None) -> list[str]:
    """Return a `command` or `entrypoint` as a list of arguments."""
    return shlex.split(command) if isinstance(command, str) else list(command or ())


def _arguments(name: str, service: Mapping[str, Any]) -> list[str]:
    """Return the service's command as a list, to which options for the server can be added.

    Raises ConfigurationError if it has none, or if it runs through `sh -c`, which would swallow the options.
    """
    command = _as_list(service.get("command"))
    command_line = [*_as_list(service.get("entrypoint")), *command]
    if not command or (command_line[0].endswith("sh") and command_line[1:2] in (["-c"], ["-ec"])):
        raise ConfigurationError(
            f"services.{name}: TLS adds options to its command, so that has to be the server's own, without sh -c. "
            f"Change it in compose.yml, or take this version's files:  {Command('init --overwrite')}"
        )
    return command


def _publish(variables: Mapping[str, str], name: str, service: dict[str, Any], stage: TlsStage) -> None:
    """Publish a TLS port beside each published plain port, or instead of it in the stage ONLY.

    This covers AMQP, the management UI and Redis; `protocol_wiring` handles the other protocols. By default, the
    members' TLS ports count down from the standard one, because their plain ports count up.
    """
    kinds = {"TLS_PUBLISHED": REDIS_PORTS} if role(service) == REDIS_ROLE else {}
    kinds |= {"AMQPS": AMQP_PORTS, "TLS_CONSOLE": CONSOLE_PORTS} if role(service) == BROKER_ROLE else {}
    for kind, (plain, tls) in kinds.items():
        ports = {port["target"]: port for port in service.get("ports", ())}
        if plain in ports and tls not in ports:
            default = tls + 1 - member_number(name) if role(service) == BROKER_ROLE else tls
            number = given(variables, f"{name.upper()}_{kind}_PORT", parse.port, default)
            service["ports"] = [*service["ports"], {**ports[plain], "target": tls, "published": number}]
        if plain in ports and stage is TlsStage.ONLY:
            service["ports"] = [port for port in service["ports"] if port["target"] != plain]
