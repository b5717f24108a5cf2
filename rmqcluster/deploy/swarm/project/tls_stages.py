"""How far TLS is switched on in a stack, and what the next change deploys. Pure; the only record is in labels."""

import shlex
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime

from rmqcluster.base.commands import UP
from rmqcluster.deploy.pki.model import PemFiles, PublicCertificate, Trust
from rmqcluster.deploy.rollout import tls
from rmqcluster.deploy.rollout.tls import TlsStage
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, POSTGRES_ROLE, REDIS_ROLE, ROLE_LABEL, Service

STAGE_LABEL = "rmqcluster.tls"
TRUSTS, NEEDS, EXPIRES, ORIGIN = (f"{STAGE_LABEL}-{what}" for what in ("trusts", "needs", "expires", "origin"))
PUBLIC, PUBLIC_NAMES = f"{STAGE_LABEL}-public", f"{STAGE_LABEL}-public-names"
PUBLIC_SECRETS = ("tls_public_cert", "tls_public_key")
TLS_CA_FILE = "/run/secrets/tls_ca"  # in each container that has TLS
GENERATED, GIVEN = "generated", "given"
SERVERS, CLIENTS = (BROKER_ROLE, REDIS_ROLE, POSTGRES_ROLE), ("scheduler", "worker")


@dataclass(frozen=True, slots=True)
class TlsSetup:
    """What the next change deploys, on the way to `wanted`. `files` and `trust` are by the role of a server."""

    stage: TlsStage
    wanted: TlsStage
    files: Mapping[str, PemFiles]
    trust: Mapping[str, Trust]
    origin: str
    public: PublicCertificate | None = None

    @property
    def ca(self) -> str:
        return str(self.files[BROKER_ROLE].ca)

    def labels(self, role: str) -> dict[str, str]:
        """Each role's differ only between stages that it runs differently in: another label means a restart."""
        is_same = role in CLIENTS or (role != BROKER_ROLE and self.stage is TlsStage.UNUSED)
        found = {STAGE_LABEL: str(TlsStage.BOTH if is_same else self.stage)}
        found[TRUSTS] = " ".join(sorted(self.trust[BROKER_ROLE].trusts))
        if own := self.trust.get(role):
            found |= {NEEDS: " ".join(sorted(own.needs)), EXPIRES: own.expires.isoformat(), ORIGIN: self.origin}
        if self.public and role == BROKER_ROLE:
            found |= {PUBLIC: self.public.fingerprint, PUBLIC_NAMES: " ".join(self.public.names)}
        return found


def stage_of(service: Service) -> str:
    return service.labels.get(STAGE_LABEL, TlsStage.OFF)


def having_role(services: Mapping[str, Service], *roles: str) -> list[Service]:
    return [one for _, one in sorted(services.items()) if one.labels.get(ROLE_LABEL) in roles]


def next_stage(wanted: TlsStage, services: Mapping[str, Service]) -> TlsStage:
    roles = (BROKER_ROLE,), CLIENTS, (REDIS_ROLE, POSTGRES_ROLE)
    return tls.next_stage(wanted, *(set(map(stage_of, having_role(services, *group))) for group in roles))


def together(service: Service, setup: TlsSetup | None, now: datetime) -> str:
    """Why this member could not talk to one that has been restarted; "" if it could."""
    has_expired = stage_of(service) == TlsStage.ONLY and (expiry(service) or now) < now
    why = tls.together(stage_of(service), setup.stage if setup else TlsStage.OFF)
    return why or ("their certificate has expired" if has_expired else "")


def expiry(service: Service) -> datetime | None:
    with suppress(ValueError):
        return datetime.fromisoformat(service.labels.get(EXPIRES, "")).astimezone(UTC)
    return None


def distrust(setup: TlsSetup, services: Mapping[str, Service]) -> str:
    """Which deployed service and the new certificates would refuse each other; "" for none."""
    trusts = setup.trust[BROKER_ROLE].trusts
    needs = {one for trust in setup.trust.values() for one in trust.needs}
    for service in (one for one in having_role(services, *SERVERS, *CLIENTS) if TRUSTS in one.labels):
        if not needs <= set(service.labels[TRUSTS].split()):
            return f"{service.name} does not trust the CA of the new certificate"
        if not set(service.labels.get(NEEDS, "").split()) <= trusts:
            return f"the CA of the certificate that {service.name} has now is not in {setup.ca}"
    return ""


def is_trusted_as_deployed(setup: TlsSetup, services: Mapping[str, Service]) -> bool:
    """Does every service have these CAs, and every server a certificate from the one that issues now?"""
    return all(
        one.labels.get(key) == setup.labels(one.labels[ROLE_LABEL]).get(key)
        for one in having_role(services, *SERVERS, *CLIENTS)
        if TRUSTS in one.labels
        for key in (TRUSTS, NEEDS)
    )


def notes(setup: TlsSetup | None, services: Mapping[str, Service]) -> Iterator[str]:
    """For the plan: which of the two changes this is, and what clients outside the stack have to do."""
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
    if not stages or any(one.labels.get(NEEDS, needs) != needs for one in deployed):
        exception = ", unless they use a name of the public certificate" if setup.public else ""
        yield f"Clients outside the stack have to trust {setup.ca}{exception}."
    if setup.public and setup.public.fingerprint not in {service.labels.get(PUBLIC) for service in deployed}:
        names = ", ".join(setup.public.names)
        yield f"The public certificate is for {names}, and is valid until {setup.public.expires:%Y-%m-%d}."


def reminders(setup: TlsSetup | None) -> Iterator[str]:
    """For the end of `up`, when the plan has scrolled away."""
    if setup and setup.wanted is not TlsStage.OFF:
        yield f"clients verify the servers with:  export RMQCLUSTER_TLS_CA={shlex.quote(setup.ca)}"
        if setup.public:
            yield f"except those of {', '.join(setup.public.names)}, which get the public certificate"
    if setup and setup.stage is not setup.wanted:
        yield _remaining(setup)


def _remaining(setup: TlsSetup) -> str:
    """What the first of two changes leaves to do."""
    if setup.wanted is TlsStage.ONLY:
        return (
            "TLS on, change 1 of 2: TLS ports beside the plain ones. Next, move your clients to them; then "
            f"`{UP}` closes the plain ports, with a full stop."
        )
    return (
        "TLS off, change 1 of 2: plain ports beside the TLS ones. Next, move your clients to them; then "
        f"`{UP}` closes the TLS ports."
    )
