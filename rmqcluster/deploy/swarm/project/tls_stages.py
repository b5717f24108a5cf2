"""Tracks how far TLS is switched on in a stack, and decides what the next change deploys. It does no I/O.

Switching TLS in a running stack takes two changes, so that a port opens before anything uses it: off -> both -> only,
or only -> unused -> off (see `TlsStage`). The only record is in the labels of the services. Each service with TLS has
its stage and the CAs that it trusts, and a server also has the CAs that others need to verify it.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime

from rmqcluster.base.commands import UP
from rmqcluster.deploy.pki.model import RENEW_WITHIN, PemFiles, PublicCertificate, Trust, extension_notice
from rmqcluster.deploy.rollout import tls
from rmqcluster.deploy.rollout.tls import TlsStage
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, POSTGRES_ROLE, REDIS_ROLE, ROLE_LABEL, Service

STAGE_LABEL = "rmqcluster.tls"
# Further labels: the first three hold the fields of `Trust`, and ORIGIN is GENERATED or GIVEN.
TRUSTS, NEEDS, EXPIRES, ORIGIN = (f"{STAGE_LABEL}-{suffix}" for suffix in ("trusts", "needs", "expires", "origin"))
PUBLIC = f"{STAGE_LABEL}-public"  # label with the fingerprint of the certificate for clients outside the stack
PUBLIC_NAMES = f"{STAGE_LABEL}-public-names"
PUBLIC_SECRETS = ("tls_public_cert", "tls_public_key")
TLS_CA_FILE = "/run/secrets/tls_ca"  # the path of the CA bundle in each container that has TLS
GENERATED = "generated"  # the certificates come from the local CA
GIVEN = "given"  # the operator provides the certificate
SERVERS = (BROKER_ROLE, REDIS_ROLE, POSTGRES_ROLE)
CLIENTS = ("scheduler", "worker")


@dataclass(frozen=True, slots=True)
class TlsSetup:
    """The TLS that the next change deploys: `stage`, which may be only a step on the way to `wanted`.

    `files` and `trust` have an entry for each server's role. `files` also has one for each member with a certificate of
    its own. `unnamed_hosts` are the names and addresses of hosts that some member's certificate lacks.
    """

    stage: TlsStage
    wanted: TlsStage
    files: Mapping[str, PemFiles]
    trust: Mapping[str, Trust]
    origin: str
    public: PublicCertificate | None = None
    unnamed_hosts: tuple[str, ...] = ()

    @property
    def ca(self) -> str:
        """The path of the CA bundle on this host."""
        return str(self.files[BROKER_ROLE].ca)

    def labels(self, role: str) -> dict[str, str]:
        """Return the TLS labels for a service with this role.

        A changed label means a restart. So stages in which a role runs the same way all get the label `both`.
        """
        runs_as_in_both = role in CLIENTS or (role != BROKER_ROLE and self.stage is TlsStage.UNUSED)
        labels = {STAGE_LABEL: str(TlsStage.BOTH if runs_as_in_both else self.stage)}
        labels[TRUSTS] = " ".join(sorted(self.trust[BROKER_ROLE].trusts))
        if own_trust := self.trust.get(role):
            labels |= {
                NEEDS: " ".join(sorted(own_trust.needs)),
                EXPIRES: own_trust.expires.isoformat(),
                ORIGIN: self.origin,
            }
        if self.public and role == BROKER_ROLE:
            labels |= {PUBLIC: self.public.fingerprint, PUBLIC_NAMES: " ".join(self.public.names)}
        return labels


def stage_of(service: Service) -> str:
    """Return the TLS stage in which a service is deployed."""
    return service.labels.get(STAGE_LABEL, TlsStage.OFF)


def having_role(services: Mapping[str, Service], *roles: str) -> list[Service]:
    """Return the services that have any of these roles, sorted by name."""
    return [service for _, service in sorted(services.items()) if service.labels.get(ROLE_LABEL) in roles]


def next_stage(wanted: TlsStage, services: Mapping[str, Service]) -> TlsStage:
    """Return the stage to deploy next on the way to `wanted`, given the stages in which the services run."""
    role_groups = (BROKER_ROLE,), CLIENTS, (REDIS_ROLE, POSTGRES_ROLE)
    return tls.next_stage(wanted, *(set(map(stage_of, having_role(services, *group))) for group in role_groups))


def together(service: Service, setup: TlsSetup | None, now: datetime) -> str:
    """Return the reason why all members have to restart together, or "" if they can restart one by one.

    They have to if this member could not talk to one that has already been restarted with `setup`.
    """
    is_expired = has_expired(service, now)
    # Such a member could not reach the renewed Redis, without which no member is drained.
    if is_expired and setup and not setup.trust[BROKER_ROLE].needs <= _authorities(service, TRUSTS):
        return "their certificate has expired, and the new one is from another CA"
    return tls.together(stage_of(service), setup.stage if setup else TlsStage.OFF, has_expired=is_expired)


def has_expired(service: Service, now: datetime) -> bool:
    """Tell whether the service's label shows that its certificate, or a CA above that, has expired."""
    return (expiry(service) or now) < now


def expiry(service: Service) -> datetime | None:
    """Return when the service's certificate expires according to its label, or None if the label does not tell."""
    with suppress(ValueError):
        return datetime.fromisoformat(service.labels.get(EXPIRES, "")).astimezone(UTC)
    return None


def distrust(setup: TlsSetup, services: Mapping[str, Service]) -> str:
    """Explain why a deployed service and the new certificates would refuse each other, or return "" if none would.

    A service that is cut off already has nothing to lose, and is left out.
    """
    now = datetime.now(UTC)
    trusts = setup.trust[BROKER_ROLE].trusts
    needs = {authority for trust in setup.trust.values() for authority in trust.needs}
    for service in (candidate for candidate in having_role(services, *SERVERS, *CLIENTS) if TRUSTS in candidate.labels):
        if _is_cut_off(service, services, now):
            continue
        if not needs <= _authorities(service, TRUSTS):
            return f"{service.name} does not trust the CA of the new certificate"
        if not _authorities(service, NEEDS) <= trusts:
            return f"the CA of the certificate that {service.name} has now is not in {setup.ca}"
    return ""


def _is_cut_off(service: Service, services: Mapping[str, Service], now: datetime) -> bool:
    """Tell whether this is a server whose certificate has expired, or a client that can verify none of the members."""
    if service.labels[ROLE_LABEL] in SERVERS:
        return has_expired(service, now)
    valid_members = [member for member in having_role(services, BROKER_ROLE) if not has_expired(member, now)]
    return not any(_authorities(member, NEEDS) <= _authorities(service, TRUSTS) for member in valid_members)


def _authorities(service: Service, label: str) -> set[str]:
    """Return the fingerprints of the CAs in the service's label TRUSTS or NEEDS."""
    return set(service.labels.get(label, "").split())


def is_trusted_as_deployed(setup: TlsSetup, services: Mapping[str, Service]) -> bool:
    """Tell whether the deployed services trust, and need, exactly the CAs that `setup` gives them.

    A service without TLS labels is not compared.
    """
    return all(
        service.labels.get(key) == setup.labels(service.labels[ROLE_LABEL]).get(key)
        for service in having_role(services, *SERVERS, *CLIENTS)
        if TRUSTS in service.labels
        for key in (TRUSTS, NEEDS)
    )


def notes(setup: TlsSetup | None, services: Mapping[str, Service]) -> Iterator[str]:
    """Yield lines for the plan: which of the two changes this is, and what clients outside the stack have to do."""
    deployed = having_role(services, *SERVERS)
    stages = set(map(stage_of, deployed)) - {TlsStage.OFF}
    if setup is None:
        yield from ["TLS off, change 2 of 2: the TLS ports close."] if stages else []
        return
    if setup.stage is not setup.wanted:
        yield _remaining(setup)
    elif setup.stage is TlsStage.ONLY and stages - {TlsStage.ONLY}:
        yield "TLS on, change 2 of 2: the plain ports close. Clients that still use them are cut off."
    needs = setup.labels(BROKER_ROLE)[NEEDS]
    if not stages or any(service.labels.get(NEEDS, needs) != needs for service in deployed):
        exception = ", unless they use a name of the public certificate" if setup.public else ""
        yield f"Clients outside the stack have to trust {setup.ca}{exception}."
    elif setup.origin == GENERATED and any(map(_has_short_lived_certificate, deployed)):
        yield f"{extension_notice(setup.ca)}."
    if setup.public and setup.public.fingerprint not in {service.labels.get(PUBLIC) for service in deployed}:
        names = ", ".join(setup.public.names)
        yield f"The public certificate is for {names}, and is valid until {setup.public.expires:%Y-%m-%d}."


def _has_short_lived_certificate(service: Service) -> bool:
    end = expiry(service)
    return end is not None and end - datetime.now(UTC) <= RENEW_WITHIN


def reminders(setup: TlsSetup | None) -> Iterator[str]:
    """Yield what the operator still has to know at the end of `up`, when the plan has scrolled away."""
    if setup and setup.public and setup.wanted is not TlsStage.OFF:
        yield f"Clients of {', '.join(setup.public.names)} get the public certificate, and need no CA file."
    if setup and setup.stage is not setup.wanted:
        yield _remaining(setup)


def _remaining(setup: TlsSetup) -> str:
    """Describe the first of the two changes, and what is left to do after it."""
    if setup.wanted is TlsStage.ONLY:
        return (
            "TLS on, change 1 of 2: TLS ports beside the plain ones. Next, move your clients to them; then "
            f"`{UP}` closes the plain ports, with a full stop."
        )
    return (
        "TLS off, change 1 of 2: plain ports beside the TLS ones. Next, move your clients to them; then "
        f"`{UP}` closes the TLS ports."
    )
