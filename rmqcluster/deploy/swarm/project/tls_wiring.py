"""TLS in a normalised stack. Pure. It needs nothing of the stack's files, so that those of any release follow it."""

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
_OWN_KEY, _RULES = f"{_SCRATCH}/tls.key", f"{_SCRATCH}/pg_hba.conf"
# PostgreSQL wants to own its key, and a secret's owner is a number that differs between images.
_COPY_KEY = f"(umask 077 && cat /run/secrets/tls_postgres_key >{_OWN_KEY})"
# The first rule that matches wins. At the very first start the volume has no rules yet.
_REFUSE_PLAIN = (
    "{ printf 'hostnossl %s all all reject\\n' all replication; "
    'if [ -e "$PGDATA/pg_hba.conf" ]; then cat "$PGDATA/pg_hba.conf"; '
    "else printf '%s\\n' 'local all all trust' 'host all all all scram-sha-256'; fi; "
    f"}} >{_RULES}"
)


def wire(wired: Wiring, setup: TlsSetup) -> None:
    """Changes the stack in place. Raises ConfigurationError for a service that cannot be given TLS."""
    services = wired.stack["services"]
    own = {name for name, one in services.items() if role(one) == name}
    for name, service in services.items():
        whose = role(service)
        if whose not in SERVERS and (whose not in CLIENTS or setup.stage is TlsStage.UNUSED):
            continue
        service["deploy"]["labels"] |= setup.labels(whose)
        _mount(wired, service, "tls_ca", setup.ca)
        if whose in CLIENTS:
            _client(name, service, has_postgres=POSTGRES_ROLE in own)
            continue
        files = setup.files[whose]
        cert = _mount(wired, service, f"tls_{whose}_cert", str(files.cert))
        key = _mount(wired, service, f"tls_{whose}_key", str(files.key))
        if whose == BROKER_ROLE:
            _member(name, service, setup.stage, (cert, key), has_redis=REDIS_ROLE in own)
            if setup.public:
                _public_certificate(wired, name, service, setup.public)
        elif whose == REDIS_ROLE:
            _redis(service, setup.stage, cert, key)
        else:
            _postgres(service, setup.stage, cert)
        _publish(wired.variables, name, service, setup.stage)


def close_plain_streams(wired: Wiring) -> None:
    """The port on the host stays, since members advertise it."""
    for service in wired.stack["services"].values():
        for port in service.get("ports", ()) if role(service) == BROKER_ROLE else ():
            if port["target"] == STREAM_PORT:
                port["target"] = STREAM_TLS_PORT


def _mount(wired: Wiring, service: dict[str, Any], key: str, file: str) -> str:
    if wired.stack["secrets"].setdefault(key, {"file": file}) != {"file": file}:
        raise ConfigurationError(f"compose.yml: secrets.{key}: TLS in .env needs this name. Rename that secret")
    service["secrets"] = [*(one for one in service.get("secrets", ()) if one != key), key]
    return f"/run/secrets/{key}"


def _set(name: str, service: dict[str, Any], values: Mapping[str, str]) -> None:
    for variable, value in values.items():
        if (service["environment"].get(variable) or value) != value:
            raise ConfigurationError(
                f"services.{name}: TLS in .env sets {variable}, and so do the stack's files. Remove it from those"
            )
        service["environment"][variable] = value


def _member(name: str, service: dict[str, Any], stage: TlsStage, files: tuple[str, str], *, has_redis: bool) -> None:
    values = {table.TLS.name: "only" if stage is TlsStage.ONLY else "both", table.TLS_CA.name: TLS_CA_FILE}
    values |= {table.TLS_CERT.name: files[0], table.TLS_KEY.name: files[1]}
    environment = service["environment"]
    is_elsewhere = environment.keys() & {"REDIS_URL", "REDIS_URL_FILE"} or environment.get("REDIS_HOST") != REDIS_ROLE
    if has_redis and not is_elsewhere and stage is not TlsStage.UNUSED:
        values |= {table.REDIS_TLS.name: "1", table.REDIS_PORT.name: str(REDIS_PORTS.tls)}
    _set(name, service, values)
    if stage is TlsStage.ONLY:  # for rabbitmqctl in the operator's shell
        tls = TlsSettings(TlsMode.ONLY, Path(TLS_CA_FILE), Path(files[0]), Path(files[1]))
        environment[TOOL_ARGUMENTS] = tool_arguments(tls, str(environment.get(TOOL_ARGUMENTS) or ""))


def _public_certificate(wired: Wiring, name: str, service: dict[str, Any], public: PublicCertificate) -> None:
    cert_secret, key_secret = PUBLIC_SECRETS
    cert = _mount(wired, service, cert_secret, str(public.cert))
    key = _mount(wired, service, key_secret, str(public.key))
    _set(name, service, {table.TLS_PUBLIC_CERT.name: cert, table.TLS_PUBLIC_KEY.name: key})


def _client(name: str, service: dict[str, Any], *, has_postgres: bool) -> None:
    values = {table.TLS_CA.name: TLS_CA_FILE}
    servers = str(service["environment"].get(table.SERVERS.name) or "")
    if "amqps://" not in servers or "amqp://" in servers:
        values[table.SERVERS.name] = "dns+amqps://rabbitmq"
    if has_postgres and service["environment"].get("POSTGRES_HOST") == POSTGRES_ROLE:
        values |= {"PGSSLMODE": "verify-full", "PGSSLROOTCERT": TLS_CA_FILE}
    _set(name, service, values)
    # In the URL: as variables they would also apply to a database of the application's own.
    database = str(service["environment"].get(table.WORKER_DATABASE.name) or "")
    if has_postgres and f"@{POSTGRES_ROLE}:" in database and "?" not in database:
        service["environment"][table.WORKER_DATABASE.name] = f"{database}?sslmode=verify-full&sslrootcert={TLS_CA_FILE}"


def _redis(service: dict[str, Any], stage: TlsStage, cert: str, key: str) -> None:
    """Every release's start script hands its arguments to Redis, where they win over redis.conf."""
    options = ["--tls-port", str(REDIS_PORTS.tls), "--tls-cert-file", cert, "--tls-key-file", key]
    options += ["--tls-auth-clients", "no", *(["--port", "0"] if stage is TlsStage.ONLY else [])]
    service["command"] = [*_arguments(REDIS_ROLE, service), *options]
    if test := service.get("healthcheck", {}).get("test"):
        tool = ["redis-cli", "--tls", "--cacert", TLS_CA_FILE, "-p", str(REDIS_PORTS.tls)]
        words = ["CMD-SHELL", test] if isinstance(test, str) else test
        if words[0] == "CMD-SHELL":
            words = [one.replace(tool[0], " ".join(tool)) for one in words]
        else:
            words = [new for one in words for new in (tool if one == tool[0] else [one])]
        service["healthcheck"] = {**service["healthcheck"], "test": words}


def _postgres(service: dict[str, Any], stage: TlsStage, cert: str) -> None:
    has_scratch = not service.get("read_only") or any(one["target"] == _SCRATCH for one in service.get("volumes", ()))
    if not service.get("user") or not has_scratch:
        raise ConfigurationError(
            f"services.postgres: for TLS it needs `user: postgres` and a tmpfs at {_SCRATCH}. Add them to compose.yml, "
            f"or take this version's files:  {Command('init --overwrite')}"
        )
    steps, settings = [_COPY_KEY], ["ssl=on", f"ssl_cert_file={cert}", f"ssl_key_file={_OWN_KEY}"]
    if stage is TlsStage.ONLY:
        steps, settings = [*steps, _REFUSE_PLAIN], [*settings, f"hba_file={_RULES}"]
    service["command"] = [*_arguments(POSTGRES_ROLE, service), *(word for one in settings for word in ("-c", one))]
    start = _words(service.get("entrypoint")) or ["docker-entrypoint.sh"]
    service["entrypoint"] = ["/bin/sh", "-c", " && ".join([*steps, 'exec "$@"']), "tls", *start]


def _words(command: str | list[str] | None) -> list[str]:
    return shlex.split(command) if isinstance(command, str) else list(command or ())


def _arguments(name: str, service: Mapping[str, Any]) -> list[str]:
    """A command to which the server's options can be added."""
    command = _words(service.get("command"))
    whole = [*_words(service.get("entrypoint")), *command]
    if not command or (whole[0].endswith("sh") and whole[1:2] in (["-c"], ["-ec"])):
        raise ConfigurationError(
            f"services.{name}: TLS adds options to its command, so that has to be the server's own, without sh -c. "
            f"Change it in compose.yml, or take this version's files:  {Command('init --overwrite')}"
        )
    return command


def _publish(variables: Mapping[str, str], name: str, service: dict[str, Any], stage: TlsStage) -> None:
    """Beside each published plain port, then in its place. Members count down, as their plain ports count up."""
    kinds = {"TLS_PUBLISHED": REDIS_PORTS} if role(service) == REDIS_ROLE else {}
    kinds |= {"AMQPS": AMQP_PORTS, "TLS_CONSOLE": CONSOLE_PORTS} if role(service) == BROKER_ROLE else {}
    for what, (plain, tls) in kinds.items():
        ports = {one["target"]: one for one in service.get("ports", ())}
        if plain in ports and tls not in ports:
            default = tls + 1 - member_number(name) if role(service) == BROKER_ROLE else tls
            number = given(variables, f"{name.upper()}_{what}_PORT", parse.port, default)
            service["ports"] = [*service["ports"], {**ports[plain], "target": tls, "published": number}]
        if plain in ports and stage is TlsStage.ONLY:
            service["ports"] = [one for one in service["ports"] if one["target"] != plain]
