"""TLS of a stack: its certificates, generated or the operator's, and the stage that the next `up` deploys.

Functions raise ConfigurationError, and change nothing but the directory of the local CA. They import `pki` when they
need it, since the members' image has no `cryptography`.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from rmqcluster.base.commands import DOWN_UP, UP
from rmqcluster.base.config import parse
from rmqcluster.deploy.pki.model import AuthorityStage, Leaf, PemFiles
from rmqcluster.deploy.rollout.tls import TlsStage
from rmqcluster.deploy.swarm.deploy import public_certificate
from rmqcluster.deploy.swarm.deploy.public_certificate import pem_file
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, MEMBERS, POSTGRES_ROLE, REDIS_ROLE, Node, Service
from rmqcluster.deploy.swarm.project import proxy_wiring, tls_stages
from rmqcluster.deploy.swarm.project.tls_stages import GENERATED, GIVEN, ORIGIN, TlsSetup
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.deploy.swarm.project.wiring import given
from rmqcluster.errors import ConfigurationError

CA, CERT, KEY, NAMES = "TLS_CA", "TLS_CERT", "TLS_KEY", "TLS_NAMES"
ANY_MEMBER = "rabbitmq"


def directory(project: Project) -> Path:
    """Stacks that share a project's directory do not share a CA."""
    return project.directory / "tls" / project.stack


def is_generated(project: Project) -> bool:
    """Is TLS wanted, with certificates of the local CA?"""
    return project.uses_tls and not project.variables.get(CERT)


def settled(project: Project, engine: Engine) -> Project:
    """The project with the TLS that can be deployed now. Missing certificates are issued."""
    services = engine.services(project.stack)
    stage = tls_stages.next_stage(project.wanted_tls, services)
    if stage is TlsStage.OFF:
        return project
    from rmqcluster.deploy.pki.checks import check

    if project.variables.get(CERT) or project.variables.get(KEY):
        leaves = _asked_of_given(project, services)
        origin, files = GIVEN, dict.fromkeys(tls_stages.SERVERS, _given_files(project))
        trust = dict.fromkeys(files, check(files[BROKER_ROLE], leaves))
        _check_proxy_names(project, files[BROKER_ROLE], leaves)
    else:
        origin, files = GENERATED, _generated_files(project, engine, services)
        trust = {one.name: check(files[one.name], one) for one in _leaves(project, ())}
    setup = TlsSetup(stage, project.wanted_tls, files, trust, origin, public_certificate.wanted(project, services))
    _refuse_other_certificates(project, setup, services)
    return replace(project, tls=setup)


def renew(project: Project, engine: Engine) -> None:
    """Issue new certificates from the same CA, for `up` to deploy."""
    settled(project, engine)
    _generated_files(project, engine, engine.services(project.stack), anew=True)


def advance_authority(project: Project, engine: Engine) -> AuthorityStage:
    """The stage of replacing the local CA that `up` has to deploy next; SINGLE is the last.

    It goes on only once the present stage is deployed, so an interrupted replacement continues where it was.
    """
    from rmqcluster.deploy.pki import local

    setup = settled(project, engine).tls
    assert setup is not None
    if tls_stages.is_trusted_as_deployed(setup, engine.services(project.stack)):
        return local.advance(directory(project))
    return local.stage(directory(project))


def warnings(project: Project, services: Mapping[str, Service]) -> Iterator[str]:
    """What TLS does or leaves as it is, although the operator may expect otherwise."""
    variables = project.variables
    if project.tls is None:
        return
    yield from public_certificate.warnings(project.tls, services)
    if variables.get(CA) and not variables.get(CERT):
        yield f"{CA} without {CERT} and {KEY}: it is trusted beside the local CA, which issues the certificates"
    is_encrypted = variables.get("REDIS_URL", "").startswith("rediss") or given(variables, "REDIS_TLS", parse.boolean)
    if not project.has_redis and not is_encrypted:
        yield "TLS does not cover a Redis outside the stack: give a rediss:// URL, or REDIS_TLS=1"
    if (
        project.has_tasks
        and not project.has_postgres
        and "sslmode=" not in variables.get("RMQCLUSTER_DATABASE_URL", "")
    ):
        yield "TLS does not cover a PostgreSQL outside the stack: give RMQCLUSTER_DATABASE_URL with sslmode=verify-full"


def _hosts(text: str) -> tuple[str, ...]:
    try:
        return tuple(parse.host(one) for one in text.replace(",", " ").split())
    except ValueError:
        raise ValueError("host names and IP addresses, separated by commas") from None


def _leaves(project: Project, nodes: Sequence[Node]) -> list[Leaf]:
    """For every size, and for each host: a published port is on whichever one runs the service."""
    known = [one for node in nodes for one in (node.name, node.reached_at)]
    usable = [one for one in known if parse.HOST.fullmatch(one) or parse.is_ip_address(one)]
    outside = (*given(project.variables, NAMES, _hosts, ()), *usable, "localhost", "127.0.0.1")
    return [
        Leaf(BROKER_ROLE, (*MEMBERS, ANY_MEMBER, *_proxy_names(project), *outside), is_client=True),
        *(Leaf(name, (name, *outside)) for name in (REDIS_ROLE, POSTGRES_ROLE)),
    ]


def _asked_of_given(project: Project, services: Mapping[str, Service]) -> Leaf:
    """One certificate serves all. Members that leave are restarted with it, too."""
    members = [name for name in MEMBERS if name in MEMBERS[: project.size] or name in services]
    others = [name for name, runs in ((REDIS_ROLE, project.has_redis), (POSTGRES_ROLE, project.has_postgres)) if runs]
    hosts = (*members, ANY_MEMBER, *others, *given(project.variables, NAMES, _hosts, ()))
    return Leaf(BROKER_ROLE, hosts, is_client=True)


def _proxy_names(project: Project) -> tuple[str, ...]:
    return proxy_wiring.CERTIFIED_NAMES if project.has_proxy else ()


def _check_proxy_names(project: Project, files: PemFiles, leaf: Leaf) -> None:
    from rmqcluster.deploy.pki.checks import check

    try:
        if names := _proxy_names(project):
            check(files, replace(leaf, hosts=(*leaf.hosts, *names)))
    except ConfigurationError as error:
        raise ConfigurationError(f"the proxy passes TLS through, and {error}. Or set PROXY=0 in .env") from None


def _given_files(project: Project) -> PemFiles:
    if missing := [name for name in (CA, CERT, KEY) if not project.variables.get(name)]:
        raise ConfigurationError(f"your own certificate needs {CA}, {CERT} and {KEY}. Set {missing[0]} in .env")
    return PemFiles(*(pem_file(project, name) for name in (CA, CERT, KEY)))


def _generated_files(
    project: Project, engine: Engine, services: Mapping[str, Service], *, anew: bool = False
) -> dict[str, PemFiles]:
    from rmqcluster.deploy.pki import local

    place, origins = directory(project), {one.labels.get(ORIGIN) for one in services.values()}
    if GENERATED in origins and not local.has_authority(place):
        raise ConfigurationError(
            f"stack {project.stack} runs with certificates from {place}, and this host does not have that CA. Copy the "
            f"directory from the manager that deployed. If it is lost, accept an outage and a new CA:  {DOWN_UP}"
        )
    if GIVEN in origins and not project.uses_tls:
        raise ConfigurationError(f"the TLS ports stay open for one more change. Until then keep {CA}, {CERT} and {KEY}")
    more = pem_file(project, CA) if project.variables.get(CA) else None
    return local.ensure(place, _leaves(project, engine.nodes()), renew=anew, also_trusted=more)


def _refuse_other_certificates(project: Project, setup: TlsSetup, services: Mapping[str, Service]) -> None:
    members = tls_stages.having_role(services, BROKER_ROLE)
    ours = [one for one in members if one.labels.get(ORIGIN) == GENERATED == setup.origin]
    copy = f"{directory(project)} is not the one that the stack was last deployed with. Copy it from that manager"
    if why := tls_stages.distrust(setup, services):
        steps = (
            f"Change the CA in three steps, with {UP} after each: 1. {CA} names a file with the old and the new CA "
            f"(the local one is {directory(project) / 'ca.pem'}); 2. the new {CERT} and {KEY}; "
            f"3. only the new CA in {CA}"
        )
        raise ConfigurationError(f"{why}. {copy if ours else steps}")
    expires = setup.trust[BROKER_ROLE].expires
    if any((tls_stages.expiry(one) or expires) > expires for one in ours):
        raise ConfigurationError(f"the members have newer certificates. {copy}")


def refuse_unless_generated(project: Project) -> None:
    """Before `renew` and `advance_authority`."""
    if not project.uses_tls:
        raise ConfigurationError(
            "TLS is off, so there are no certificates to replace. To turn it on, set TLS=1 in .env"
        )
    if not is_generated(project):
        raise ConfigurationError(f"the certificate is your own. Replace the files of {CERT} and {KEY}, then:  {UP}")
