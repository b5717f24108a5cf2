"""Provides a stack's TLS certificates, and decides which TLS stage the next `up` deploys.

A running stack turns TLS on or off in steps, so that its services can always reach each other. A *TLS stage*
(`TlsStage`) is one such step: it says which ports are open, and which of them the stack's own services use. The
replacement of the local CA has stages of its own (`AuthorityStage`).

The certificates are either *generated* by a local CA, or *given* by the operator. The imported function `given` is
unrelated, and parses a variable of `.env`. A *leaf* says which host names a server's certificate has to cover.

The functions raise ConfigurationError, and change nothing but the directory of the local CA. They import `pki` only
when they need it, because the members' image has no `cryptography`.

A stack may also have a *public certificate*. This is an optional second certificate, usually from a public CA. The
members offer it to clients outside the stack that ask for one of its names.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path

from rmqcluster.base.commands import DOWN_UP, UP, Command
from rmqcluster.base.config import parse
from rmqcluster.base.config.certificates import dns_names
from rmqcluster.deploy.pki import provided
from rmqcluster.deploy.pki.model import AuthorityStage, Leaf, PemFiles, PublicCertificate
from rmqcluster.deploy.pki.provided import ProvidedFiles, authority_change_steps
from rmqcluster.deploy.rollout.tls import TlsStage
from rmqcluster.deploy.swarm.compose.stack_file import role
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, MEMBERS, POSTGRES_ROLE, PROXY, REDIS_ROLE, Node, Service
from rmqcluster.deploy.swarm.project import preflight, proxy_wiring, tls_stages
from rmqcluster.deploy.swarm.project.tls_stages import (
    GENERATED,
    GIVEN,
    ORIGIN,
    PUBLIC,
    PUBLIC_NAMES,
    STAGE_LABEL,
    TlsSetup,
    having_role,
)
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.deploy.swarm.project.wiring import given
from rmqcluster.errors import ConfigurationError

CA = provided.CA
CERT = provided.CERT
KEY = provided.KEY
NAMES = "TLS_NAMES"  # the variable of `.env` that lists more host names to certify
ANY_MEMBER = "rabbitmq"  # the name that all members share on the stack's network


def directory(project: Project) -> Path:
    """Return the directory of the stack's local CA. Stacks that share a project's directory each have their own."""
    return project.directory / "tls" / project.stack


def is_generated(project: Project) -> bool:
    """Tell whether TLS is wanted, with certificates from the local CA."""
    return project.uses_tls and not project.variables.get(CERT)


def ca_file(project: Project) -> Path:
    """Return the file of the CAs that clients have to trust."""
    if project.variables.get(CERT) and project.variables.get(CA):
        return project.directory / project.variables[CA]
    return directory(project) / "ca.pem"


def is_named_by_all_members(project: Project, host: str) -> bool:
    """Tell whether a client that reaches any member at this host can verify it. Only generated files are examined."""
    if not is_generated(project):
        return True
    from rmqcluster.deploy.pki import local

    return host.lower() in local.names_of(directory(project), BROKER_ROLE)


def settled(project: Project, engine: Engine) -> Project:
    """Issue any certificates that are due, and return the project with the TLS setup that can be deployed next.

    Issuing writes to the directory of the local CA. The setup is in the field `tls`; if the next stage has no TLS, the
    project is returned unchanged. All certificates are checked, also against those that the running services have.
    """
    services = engine.services(project.stack)
    stage = tls_stages.next_stage(project.wanted_tls, services)
    if stage is TlsStage.OFF:
        return project
    from rmqcluster.deploy.pki.checks import check

    if project.variables.get(CERT) or project.variables.get(KEY):
        required = _leaf_for_own_certificate(project, services)
        origin = GIVEN
        files = dict.fromkeys(tls_stages.SERVERS, ProvidedFiles(project.directory, project.variables).own())
        trust = dict.fromkeys(files, check(files[BROKER_ROLE], required))
        _check_proxy_names(project, files[BROKER_ROLE], required)
    else:
        origin = GENERATED
        files = _generated_files(project, engine, services)
        trust = {leaf.name: check(files[leaf.name], leaf) for leaf in _leaves(project, ())}
    setup = TlsSetup(stage, project.wanted_tls, files, trust, origin, wanted_public(project, services))
    _refuse_other_certificates(project, setup, services)
    return replace(project, tls=_with_later_hosts(project, setup, engine.nodes()) if origin == GENERATED else setup)


def renew(project: Project, engine: Engine) -> None:
    """Issue new certificates from the same CA, for `up` to deploy."""
    settled(project, engine)  # called for its checks: it raises if this host's CA does not fit the deployed stack
    _generated_files(project, engine, engine.services(project.stack), anew=True)


def advance_authority(project: Project, engine: Engine) -> AuthorityStage:
    """Take the replacement of the local CA one stage further, and return the stage that `up` has to deploy next.

    The stages are: trust a new CA beside the old one, use certificates of the new CA, and stop trusting the old CA
    (SINGLE). The CA's directory is advanced only once the services run with its current stage. Otherwise that stage is
    returned again, so an interrupted replacement continues where it was.
    """
    from rmqcluster.deploy.pki import local

    setup = settled(project, engine).tls
    assert setup is not None
    if tls_stages.is_trusted_as_deployed(setup, engine.services(project.stack)):
        return local.advance(directory(project))
    return local.stage(directory(project))


def warnings(project: Project, services: Mapping[str, Service]) -> Iterator[str]:
    """Yield warnings where TLS does something, or leaves something unencrypted, that the operator may not expect."""
    variables = project.variables
    if project.tls is None:
        return
    yield from public_name_warnings(project.tls, services)
    if project.tls.unnamed_hosts and project.has_proxy and project.render()["services"][PROXY]["ports"]:
        yield (
            f"clients cannot verify the proxy at {', '.join(project.tls.unnamed_hosts)}, because the certificates are "
            f"older than that host. To add it, which restarts all servers in turn:  {Command('rotate certificates')}"
        )
    if variables.get(CA) and not variables.get(CERT):
        yield f"{CA} without {CERT} and {KEY}: it is trusted beside the local CA, which issues the certificates"
    # The scheme `rediss://`, with a second s, means Redis over TLS. `given` returns a variable's parsed value.
    redis_has_tls = variables.get("REDIS_URL", "").startswith("rediss") or given(variables, "REDIS_TLS", parse.boolean)
    if not project.has_redis and not redis_has_tls:
        yield "TLS does not cover a Redis outside the stack: give a rediss:// URL, or REDIS_TLS=1"
    if (
        project.has_tasks
        and not project.has_postgres
        and "sslmode=" not in variables.get("RMQCLUSTER_DATABASE_URL", "")
    ):
        yield "TLS does not cover a PostgreSQL outside the stack: give RMQCLUSTER_DATABASE_URL with sslmode=verify-full"


def _hosts(text: str) -> tuple[str, ...]:
    """Parse the value of TLS_NAMES."""
    try:
        return tuple(parse.host(host) for host in text.replace(",", " ").split())
    except ValueError:
        raise ValueError("host names and IP addresses, separated by commas") from None


def _names_of(nodes: Sequence[Node]) -> tuple[str, ...]:
    """Return the names and addresses of these hosts, spelt as in a certificate."""
    names = (name for node in nodes for name in (node.name, node.reached_at))
    return tuple(
        str(ip_address(name)) if parse.is_ip_address(name) else name.lower()
        for name in names
        if parse.HOST.fullmatch(name) or parse.is_ip_address(name)
    )


def _leaves(project: Project, nodes: Sequence[Node]) -> list[Leaf]:
    """Describe the certificates that the local CA issues for the members, Redis and PostgreSQL.

    The members' certificate covers a cluster of any size. A new one also covers each of `nodes`, because a published
    port is on whichever host runs the service. But none is replaced for those, since its servers would restart.
    """
    external_names = (*given(project.variables, NAMES, _hosts, ()), "localhost", "127.0.0.1")
    member_names = (*MEMBERS, ANY_MEMBER, *_proxy_names(project), *external_names)
    host_names = _names_of(nodes)
    return [
        Leaf(BROKER_ROLE, member_names, is_client=True, spare_hosts=host_names),
        *(Leaf(name, (name, *external_names), spare_hosts=host_names) for name in (REDIS_ROLE, POSTGRES_ROLE)),
    ]


def _with_later_hosts(project: Project, setup: TlsSetup, nodes: Sequence[Node]) -> TlsSetup:
    """Have a certificate issued for each server that has to publish a port on a host which its own does not name.

    Such a member gets a certificate of its own, so that the others need not restart, and keeps one from then on.
    """
    from rmqcluster.deploy.pki import local

    path = directory(project)
    host_names = _names_of(nodes)
    if all(local.names_of(path, name) >= set(host_names) for name in setup.files):
        return setup
    leaves = {leaf.name: leaf for leaf in _leaves(project, nodes)}
    files = dict(setup.files)
    unnamed: set[str] = set()
    for name, service in replace(project, tls=setup).render()["services"].items():
        if (leaf := leaves.get(role(service))) is None:
            continue
        owner = name if name in files else leaf.name
        hosts = preflight.hosts_for(service, nodes) if service.get("ports") else []
        if hosts and not any(local.names_of(path, owner) >= set(_names_of([host])) for host in hosts):
            owner = name if leaf.name == BROKER_ROLE else leaf.name
            own_leaf = replace(leaf, name=owner, hosts=(*leaf.hosts, *_names_of(hosts)))
            files |= local.ensure(path, [own_leaf], also_trusted=_extra_ca(project))
        if leaf.name == BROKER_ROLE:
            unnamed |= set(host_names) - local.names_of(path, owner)
    return replace(setup, files=files, unnamed_hosts=tuple(sorted(unnamed)))


def _leaf_for_own_certificate(project: Project, services: Mapping[str, Service]) -> Leaf:
    """Describe what the operator's own certificate has to cover. That one certificate serves all servers.

    It also has to cover the members that are about to leave, because they are restarted with it too.
    """
    members = [name for name in MEMBERS if name in MEMBERS[: project.size] or name in services]
    others = [name for name, runs in ((REDIS_ROLE, project.has_redis), (POSTGRES_ROLE, project.has_postgres)) if runs]
    hosts = (*members, ANY_MEMBER, *others, *given(project.variables, NAMES, _hosts, ()))
    return Leaf(BROKER_ROLE, hosts, is_client=True)


def _proxy_names(project: Project) -> tuple[str, ...]:
    return proxy_wiring.CERTIFIED_NAMES if project.has_proxy else ()


def _check_proxy_names(project: Project, files: PemFiles, leaf: Leaf) -> None:
    """Raise ConfigurationError if the stack has a proxy, and the operator's certificate lacks the proxy's names."""
    from rmqcluster.deploy.pki.checks import check

    try:
        if names := _proxy_names(project):
            check(files, replace(leaf, hosts=(*leaf.hosts, *names)))
    except ConfigurationError as error:
        raise ConfigurationError(f"the proxy passes TLS through, and {error}. Or set PROXY=0 in .env") from None


def _generated_files(
    project: Project, engine: Engine, services: Mapping[str, Service], *, anew: bool = False
) -> dict[str, PemFiles]:
    """Have the local CA issue the certificates that are due, or all if `anew`, and return the files for `TlsSetup`."""
    from rmqcluster.deploy.pki import local

    path = directory(project)
    origins = {service.labels.get(ORIGIN) for service in services.values()}
    if GENERATED in origins and not local.has_authority(path):
        raise ConfigurationError(
            f"stack {project.stack} runs with certificates from {path}, and this host does not have that CA. Copy the "
            f"directory from the manager that deployed. If it is lost, accept an outage and a new CA:  {DOWN_UP}"
        )
    # Turning TLS off takes several stages, and the operator has removed the certificate before the last one.
    if GIVEN in origins and not project.uses_tls:
        raise ConfigurationError(f"the TLS ports stay open for one more change. Until then keep {CA}, {CERT} and {KEY}")
    shared, *others = _leaves(project, engine.nodes())
    own = [replace(shared, name=member) for member in MEMBERS if local.names_of(path, member)]
    return local.ensure(path, [shared, *others, *own], renew=anew, also_trusted=_extra_ca(project))


def _extra_ca(project: Project) -> Path | None:
    """Return the file of the CAs that are trusted beside the local one, if there is any."""
    return pem_file(project, CA) if project.variables.get(CA) else None


def _refuse_other_certificates(project: Project, setup: TlsSetup, services: Mapping[str, Service]) -> None:
    """Raise ConfigurationError if the new certificates do not fit those that are deployed.

    That is the case if the two would not trust each other, or if the members have newer ones from the local CA than
    this host, whose copy of the CA's directory is then outdated.
    """
    members = tls_stages.having_role(services, BROKER_ROLE)
    with_local_ca = [member for member in members if member.labels.get(ORIGIN) == GENERATED == setup.origin]
    copy_advice = (
        f"{directory(project)} is not the one that the stack was last deployed with. Copy it from that manager"
    )
    if reason := tls_stages.distrust(setup, services):
        steps = authority_change_steps(directory(project) / "ca.pem")
        raise ConfigurationError(f"{reason}. {copy_advice if with_local_ca else steps}")
    expires = setup.trust[BROKER_ROLE].expires
    if any((tls_stages.expiry(member) or expires) > expires for member in with_local_ca):
        raise ConfigurationError(f"the members have newer certificates. {copy_advice}")


def refuse_unless_generated(project: Project) -> None:
    """Raise ConfigurationError unless the local CA is in use, which `renew` and `advance_authority` require."""
    if not project.uses_tls:
        raise ConfigurationError(
            "TLS is off, so there are no certificates to replace. To turn it on, set TLS=1 in .env"
        )
    if not is_generated(project):
        raise ConfigurationError(f"the certificate is your own. Replace the files of {CERT} and {KEY}, then:  {UP}")


def pem_file(project: Project, variable: str) -> Path:
    """Return the path that a variable names. Raises ConfigurationError if it holds PEM content instead of a path."""
    return ProvidedFiles(project.directory, project.variables).path(variable)


def wanted_public(project: Project, services: Mapping[str, Service]) -> PublicCertificate | None:
    """Return the public certificate that `.env` names, or None if it names none.

    Raises ConfigurationError if clients would refuse it. A certificate that the members already have is not verified
    again, so that its expiry does not hold up other changes.
    """
    deployed = {member.labels.get(PUBLIC) for member in having_role(services, BROKER_ROLE)}
    return ProvidedFiles(project.directory, project.variables).public(deployed)


def public_name_warnings(setup: TlsSetup, services: Mapping[str, Service]) -> Iterator[str]:
    """Yield a warning about the host names for which clients will get a certificate from another CA than before."""
    members = [member for member in having_role(services, BROKER_ROLE) if STAGE_LABEL in member.labels]
    if not members:
        return
    old_names = sorted({name for member in members for name in member.labels.get(PUBLIC_NAMES, "").split()})
    new_names = setup.public.names if setup.public else ()
    own_names = dns_names(setup.files[BROKER_ROLE].cert)
    yield from provided.public_name_warnings(old_names, new_names, own_names, setup.ca)
