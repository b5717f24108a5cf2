"""What a platform reports and does, and the plan that follows from it."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from enum import Enum, StrEnum, auto
from typing import Any, Protocol

from rmqcluster.base.process.programs import Completed
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import Say
from rmqcluster.cluster.core.logins import LoginCheck
from rmqcluster.deploy.rollout.survey import Survey, logins_in

SIZES = (1, 3, 5, 7)
SILENCE_SECONDS = 3600.0  # of a command that reports its progress
COOKIE = "RABBITMQ_ERLANG_COOKIE"


@dataclass(frozen=True, slots=True)
class PluginChange:
    """A member's `enabled_plugins`: what is taken out, and what it lists then."""

    disabled: frozenset[str] = frozenset()
    enabled: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Seat:
    """One possible member, as it is deployed and as it is wanted. A platform reports all of them, in order."""

    name: str
    node: str
    wanted: bool
    deployed: bool = False
    runs: bool = False  # its container or process, whatever its broker does
    revision: str = ""  # changes as soon as a restart has been ordered
    instance: str = ""  # changes when the restart has happened
    # Of the RabbitMQ that is deployed. If none is, of the last one on its volume: "" for a blank one. None unknown.
    version: str | None = None
    size: int | None = None  # its RMQCLUSTER_SIZE
    differences: tuple[str, ...] = ()  # to what is wanted, the size apart
    progress: str = ""  # the platform's words on it, while it does not run
    failure: str = ""  # why the platform cannot keep it running
    secrets: tuple[str, ...] = ()  # those among its differences that get another value
    together: str = ""  # why it cannot talk to members with the wanted description, so that all restart at once
    definitions: tuple[str, ...] = ()  # how those that it was started with differ; not among its `differences`
    plugins: PluginChange = field(default_factory=PluginChange)
    addresses: Mapping[str, str] = field(default_factory=dict)  # of its AMQP listeners, for a command in the cluster


@dataclass(frozen=True, slots=True)
class Credential:
    """A new secret that its server has to accept before any client uses it. Installing it again does no harm."""

    name: str
    words: str
    early: bool = False  # the members are its clients; the server keeps accepting the old one for them


@dataclass(frozen=True, slots=True)
class Companion:
    """A service beside the members that has to be deployed or removed."""

    name: str
    differences: tuple[str, ...]
    wanted: bool = True
    early: bool = False  # comes before the members; all others are their clients
    awaits_account: bool = False  # it is new, and logs in to the brokers as soon as it starts


@dataclass(frozen=True, slots=True)
class Underway:
    """A member that is being restarted, added or retired, as it was before."""

    revision: str = ""
    instance: str = ""
    supervisor: str = ""
    reversible: bool = False  # it worked before, and its disk meets no other RabbitMQ
    joins: bool = False  # if it is wanted and its volume turns out to be a former member's, that is set aside
    leaves: bool = False
    logins: tuple[LoginCheck, ...] = ()
    changes: tuple[str, ...] = ()  # that it is restarted for

    @classmethod
    def from_json(cls, record: Mapping[str, Any]) -> "Underway":
        """Raises KeyError or TypeError. Earlier releases record neither logins nor changes."""
        required = (record[key] for key in ("revision", "instance", "supervisor", "reversible", "joins", "leaves"))
        return replace(cls(*required), logins=logins_in(record) or (), changes=tuple(record.get("changes", ())))


@dataclass(frozen=True, slots=True)
class Intent:
    """What cannot be observed. The platform keeps it, so that any manager can continue."""

    restart: Mapping[str, str] = field(default_factory=dict)  # member -> the revision that has to go
    underway: Mapping[str, Underway] = field(default_factory=dict)
    spread: bool = False  # members were added, and replicas have not moved onto them yet
    # Secret -> fingerprint of its new value: `rotate` continues with those instead of making others.
    rotating: Mapping[str, str] = field(default_factory=dict)

    def as_text(self) -> str:
        """Empty if there is nothing to keep."""
        return "" if self == Intent() else json.dumps(asdict(self), sort_keys=True)

    @classmethod
    def from_text(cls, text: str) -> "Intent":
        """An unreadable record counts as none: every step checks the cluster itself before it acts."""
        try:
            found = parse_json(text)
            underway = {name: Underway.from_json(record) for name, record in found["underway"].items()}
            return cls(dict(found["restart"]), underway, bool(found["spread"]), dict(found.get("rotating", {})))
        except (ValueError, KeyError, TypeError, AttributeError):
            return cls()


@dataclass(frozen=True, slots=True)
class Deployment:
    """A platform's answer. Without a `size`, the members are wanted as they are."""

    seats: tuple[Seat, ...]
    size: int | None = None
    version: str | None = None  # of the wanted RabbitMQ; None unknown
    companions: tuple[Companion, ...] = ()
    intent: Intent = field(default_factory=Intent)
    permitted: frozenset[str] = frozenset()  # deprecated features that the wanted configuration allows
    credentials: tuple[Credential, ...] = ()  # that this command has not installed yet
    fingerprints: Mapping[str, str] = field(default_factory=dict)  # of the wanted secrets, where they can be edited
    can_define: bool = False  # the wanted definitions are at hand, for `Platform.define`
    proxy: Mapping[str, str] = field(default_factory=dict)  # as a seat's `addresses`; empty while it is to be replaced

    def seat(self, name: str) -> Seat:
        return next(one for one in self.seats if one.name == name)


@dataclass(frozen=True, slots=True)
class FeatureFacts:
    """The cluster's feature flags, and the deprecated features that it uses. None is unknown."""

    enabled: frozenset[str] | None = None
    pending: frozenset[str] | None = None
    deprecated: frozenset[str] | None = None
    has_unmigrated_data: bool | None = None  # of plugins, which the move to Khepri would delete


@dataclass(frozen=True, slots=True)
class DefinitionsPlan:
    """The wanted definitions against the brokers'. `conversion` and `correction` are lines of a conversion's plan."""

    rows: tuple[Mapping[str, str], ...] = ()  # action, cause, section, name and text of each that differs
    is_due: bool = False
    conversion: tuple[str, ...] = ()  # that edits ask for
    removes: bool = False  # leftovers
    can_correct: bool = False  # drift
    correction: tuple[str, ...] = ()  # the conversion that includes the drift
    corrects: bool = False  # the operator has agreed to that
    refusals: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Observed:
    deployment: Deployment
    survey: Survey
    features: FeatureFacts = field(default_factory=FeatureFacts)  # read only for an upgrade
    definitions: DefinitionsPlan | None = None  # None until the cluster has compared them


class StepKind(StrEnum):
    DEPLOY = "deploy"  # companions, and members that need not wait for anything
    REPAIR = "repair"  # members that do not serve get the wanted description together
    INSTALL = "install-secret"
    FULL_STOP = "full-stop"
    FLAGS = "enable-flags"
    RESTART = "restart"
    ADD = "add"
    CATCH_UP = "catch-up"
    RETIRE = "retire"
    REMOVE = "remove"
    SPREAD = "spread"
    DEFINE = "apply-definitions"


class Consent(Enum):
    """Why the operator has to agree to a step."""

    IRREVERSIBLE = auto()
    OUTAGE = auto()
    SHRINKS = auto()
    DOWNGRADE = auto()
    NEW_SECRET = auto()
    CONVERSION = auto()
    REMOVAL = auto()

    def __str__(self) -> str:
        return CONSENT_WORDS[self]


CONSENT_WORDS = {
    Consent.IRREVERSIBLE: "cannot be undone",
    Consent.OUTAGE: "an outage",
    Consent.SHRINKS: "shrinks the cluster",
    Consent.DOWNGRADE: "a downgrade",
    Consent.NEW_SECRET: "replaces a secret",
    Consent.CONVERSION: "converts queues",
    Consent.REMOVAL: "removes leftovers",
}


@dataclass(frozen=True, slots=True)
class Step:
    kind: StepKind
    names: tuple[str, ...]
    words: str
    consent: Consent | None = None


@dataclass(frozen=True, slots=True)
class RolloutPlan:
    """Nothing is done while there are `refusals`."""

    differences: tuple[str, ...] = ()
    steps: tuple[Step, ...] = ()
    effects: tuple[str, ...] = ()  # what clients will notice
    afterwards: tuple[str, ...] = ()
    refusals: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    definitions: DefinitionsPlan | None = None

    def as_json(self) -> dict[str, object]:
        plan = replace(self, steps=(), effects=(), afterwards=()) if self.refusals else self
        return asdict(plan) | {"steps": [asdict(step) | {"consent": str(step.consent or "")} for step in plan.steps]}


class Platform(Protocol):
    """Knows what is deployed and what is wanted. Any method may raise PlatformUnavailable, and is then tried again."""

    def observe(self) -> Deployment: ...

    def invoke(self, arguments: Sequence[str], seconds: float) -> Completed:
        """Run a command of rmqcluster with the cluster's settings and the wanted size."""

    def define(self, arguments: Sequence[str], say: Say) -> Completed:
        """Run `provision` on the wanted definitions, for as long as it reports progress. `say` gets that."""

    def remember(self, intent: Intent) -> None:
        """Keep it, so that `observe` returns it from now on, on any machine."""

    def deploy(self, names: Sequence[str]) -> None:
        """Give these members and companions the wanted description. Members that run are restarted in any case.

        When it returns, their `revision` has changed, and early companions run.
        """

    def install(self, credential: str) -> None:
        """Let its server accept it. `observe` leaves it out from then on, unless the server may have lost it."""

    def roll_back(self, name: str) -> None:
        """Restart a member as it was before its last `deploy`."""

    def remove(self, names: Sequence[str]) -> None:
        """Stop them for good, and keep their data."""
