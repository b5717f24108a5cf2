"""The records that a rollout works with, and the `Platform` interface through which it acts.

A platform is Swarm, the demo or plain hosts. It reports a `Deployment`, which compares what is deployed with what is
*wanted*, that is, with the operator's present files and settings. Together with the cluster's own report (a `Survey`),
that makes an `Observed`, from which `planner.py` derives a `RolloutPlan`.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from enum import Enum, StrEnum, auto
from typing import Any, Protocol

from rmqcluster.base.config.policy import SIZES as SIZES
from rmqcluster.base.process.programs import Completed
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import Say
from rmqcluster.cluster.core.logins import LoginCheck
from rmqcluster.deploy.rollout.survey import Survey, logins_in

SILENCE_SECONDS = 3600.0  # how long a command that reports its progress may print nothing
COOKIE = "RABBITMQ_ERLANG_COOKIE"


@dataclass(frozen=True, slots=True)
class PluginChange:
    """A change of a member's `enabled_plugins`: the plugins that it removes, and all that are listed afterwards."""

    disabled: frozenset[str] = frozenset()
    enabled: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Seat:
    """The place of one possible member: how it is deployed, and how that differs from what is wanted.

    A platform reports a seat for every possible member, in order, also for those that are neither deployed nor wanted.
    """

    name: str  # the platform's name for the member
    node: str  # its RabbitMQ node name
    wanted: bool  # it belongs to the cluster at the wanted size
    deployed: bool = False
    runs: bool = False  # its container or process runs, whether or not its broker does
    revision: str = ""  # changes as soon as a restart has been ordered
    instance: str = ""  # changes when the restart has happened
    # The version of RabbitMQ that is deployed, or else the last one that used its volume. It is "" for a blank
    # volume, and None if it is unknown.
    version: str | None = None
    size: int | None = None  # its RMQCLUSTER_SIZE
    differences: tuple[str, ...] = ()  # a line for each difference from what is wanted, except the size
    progress: str = ""  # what the platform reports about it while it does not run
    failure: str = ""  # why the platform cannot keep it running
    secrets: tuple[str, ...] = ()  # the names of its secrets that get a new value
    # Why it cannot talk to members that are already as wanted, so that all have to restart at once; "" if it can.
    together: str = ""
    # How the definitions that it was started with differ from the wanted ones. That usually needs no restart, so
    # these lines are not among its `differences`.
    definitions: tuple[str, ...] = ()
    plugins: PluginChange = field(default_factory=PluginChange)
    # "host:port" of each of its AMQP listeners, as a command that runs inside the cluster reaches it.
    addresses: Mapping[str, str] = field(default_factory=dict)
    applications: tuple[str, ...] = ()  # like `definitions`, for the applications' accounts
    has_data_to_copy: bool = False  # its restart brings its data to another directory or host
    changes_host: bool = False
    only_renews_certificates: bool = False  # new certificates are all of its `differences`


@dataclass(frozen=True, slots=True)
class Credential:
    """A new secret that its server has to accept before any client uses it. Installing it twice does no harm."""

    name: str  # the secret's variable
    words: str  # describes the installation in a plan
    # The members use this secret, so it is installed before they restart. Until then, the server accepts the old
    # one too.
    early: bool = False


@dataclass(frozen=True, slots=True)
class Companion:
    """A service other than a member, such as Redis or a worker, that has to be deployed or removed."""

    name: str
    differences: tuple[str, ...]  # lines for the plan, which say why
    wanted: bool = True  # False if it is to be removed
    early: bool = False  # it is deployed before the members; the others, such as their clients, come after them
    awaits_account: bool = False  # it is new, and logs in to the brokers as soon as it starts


@dataclass(frozen=True, slots=True)
class Underway:
    """The record of a member that is being restarted, added or retired, with its state before that began."""

    revision: str = ""  # its `Seat.revision`
    instance: str = ""  # its `Seat.instance`
    supervisor: str = ""  # the instance that its supervisor announced
    reversible: bool = False  # it may be rolled back: it worked before, and it keeps its version of RabbitMQ
    # It may have to join the cluster. If it is wanted, and its volume turns out to hold the data of a former
    # member, that data is set aside.
    joins: bool = False
    leaves: bool = False  # it is being retired
    logins: tuple[LoginCheck, ...] = ()  # the login checks with which those after the restart are compared
    changes: tuple[str, ...] = ()  # the differences for which it is restarted
    alarms: tuple[str, ...] | None = None  # the kinds of its own alarms; None if they were unknown
    delivered: bool = False  # a test message is known to have gone through it

    @classmethod
    def from_json(cls, record: Mapping[str, Any]) -> "Underway":
        """Build the record from its JSON object. Raises KeyError or TypeError if that is malformed.

        The fields from `logins` on are optional, because earlier releases do not write them.
        """
        required = (record[key] for key in ("revision", "instance", "supervisor", "reversible", "joins", "leaves"))
        alarms = record.get("alarms")
        return replace(
            cls(*required),
            logins=logins_in(record) or (),
            changes=tuple(record.get("changes", ())),
            alarms=None if alarms is None else tuple(alarms),
            delivered=bool(record.get("delivered")),
        )


@dataclass(frozen=True, slots=True)
class Intent:
    """The part of an unfinished change that cannot be observed in the cluster.

    The platform stores it, so that a later command can continue the change, also on another of Swarm's managers.
    """

    # The restarts that the operator has requested: member -> its revision at that time. A member that still has
    # this revision has not been restarted yet.
    restart: Mapping[str, str] = field(default_factory=dict)
    underway: Mapping[str, Underway] = field(default_factory=dict)  # by the member's name
    spread: bool = False  # members were added, and replicas have not moved onto them yet
    # The secrets that are being rotated, each with the fingerprint of its new value. An interrupted `rotate`
    # continues with these values instead of generating others.
    rotating: Mapping[str, str] = field(default_factory=dict)
    # On Swarm, the members that change their host, each with the ids of the hosts that may have a copy of its data.
    moving: Mapping[str, Sequence[str]] = field(default_factory=dict)

    def as_text(self) -> str:
        """Return the intent as JSON, or "" if there is nothing to store."""
        record = {key: value for key, value in asdict(self).items() if value or key != "moving"}
        return "" if self == Intent() else json.dumps(record, sort_keys=True)

    @classmethod
    def from_text(cls, text: str) -> "Intent":
        """Parse what `as_text` returned, and return an empty intent if that is unreadable.

        That is safe, because every step checks the cluster itself before it acts.
        """
        try:
            stored = parse_json(text)
            underway = {name: Underway.from_json(record) for name, record in stored["underway"].items()}
            intent = cls(dict(stored["restart"]), underway, bool(stored["spread"]), dict(stored.get("rotating", {})))
            return replace(intent, moving={name: list(hosts) for name, hosts in stored.get("moving", {}).items()})
        except (ValueError, KeyError, TypeError, AttributeError):
            return cls()


@dataclass(frozen=True, slots=True)
class Deployment:
    """What a platform reports: what is deployed, what is wanted, and the stored intent.

    If `size` is None, the members are wanted as they are, as for a plain restart.
    """

    seats: tuple[Seat, ...]
    size: int | None = None
    version: str | None = None  # the wanted version of RabbitMQ; None if it is unknown
    companions: tuple[Companion, ...] = ()
    intent: Intent = field(default_factory=Intent)
    permitted: frozenset[str] = frozenset()  # deprecated features that the wanted configuration allows
    credentials: tuple[Credential, ...] = ()  # the new secrets that this command has not installed yet
    # Secret -> fingerprint of its wanted value, on a platform where the operator can edit the secrets.
    fingerprints: Mapping[str, str] = field(default_factory=dict)
    can_define: bool = False  # the platform has the wanted definitions, so `Platform.define` can be called
    # The proxy's listeners, in the form of `Seat.addresses`. It is empty if there is no proxy, or while the proxy
    # is due to be replaced or removed.
    proxy: Mapping[str, str] = field(default_factory=dict)
    has_expired_certificate: bool = False  # a member or Redis has a certificate that has expired, or whose CA has
    has_applications: bool = False  # `Platform.define` can also hand over the wanted accounts of the applications
    # No member is deployed, and none has data. It is None if that is unknown.
    is_new: bool | None = None
    naming_advice: str = ""  # how the operator can name the series of `version`; "" if that has been done

    def seat(self, name: str) -> Seat:
        """Return the seat of this name, which has to exist."""
        return next(seat for seat in self.seats if seat.name == name)


@dataclass(frozen=True, slots=True)
class FeatureFacts:
    """The cluster's feature flags, and the deprecated features that it uses. A field is None if it is unknown."""

    enabled: frozenset[str] | None = None
    pending: frozenset[str] | None = None  # the flags that are not enabled yet
    deprecated: frozenset[str] | None = None
    has_unmigrated_data: bool | None = None  # a plugin has data in Mnesia that the move to Khepri would delete


@dataclass(frozen=True, slots=True)
class DefinitionsPlan:
    """How the wanted definitions differ from those in the brokers, and what applying them would do."""

    rows: tuple[Mapping[str, str], ...] = ()  # for each difference: its action, cause, section, name and text
    is_due: bool = False  # there is something to apply
    conversion: tuple[str, ...] = ()  # the lines that describe the conversion of queues which the edits require
    removes: bool = False  # leftovers will be removed
    can_correct: bool = False  # there is drift, which the operator may choose to correct
    correction: tuple[str, ...] = ()  # like `conversion`, for the case that the drift is corrected too
    corrects: bool = False  # the operator has agreed to correct the drift
    refusals: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    failure: str = ""  # why they could not be compared; the other fields then prove nothing
    # For each queue that would lose waiting messages, or may: its vhost, queue, messages (None if unknown) and text.
    discards: tuple[Mapping[str, Any], ...] = ()
    correction_discards: tuple[Mapping[str, Any], ...] = ()  # the same, for the case that the drift is corrected too
    counts_discards: bool | None = True  # Rolling update from 0.19.0: its commands require this field, and ignore it
    may_fill_queues: bool = False  # a queue may have reached a new limit, at which it refuses publishers


class MessageOutcome(StrEnum):
    """What became of a test message."""

    DELIVERED = auto()
    REFUSED = auto()  # by a limit or a permission
    UNANSWERED = auto()  # it failed after the login, for a reason that may pass
    UNTESTED = auto()


@dataclass(frozen=True, slots=True)
class MessageCheck:
    """The result of sending a test message through one member."""

    outcome: MessageOutcome
    detail: str = ""  # why it was not delivered


@dataclass(frozen=True, slots=True)
class Observed:
    """All that a rollout knows at one moment: what the platform reports, and what the cluster reports."""

    deployment: Deployment
    survey: Survey
    features: FeatureFacts = field(default_factory=FeatureFacts)  # read only for an upgrade
    definitions: DefinitionsPlan | None = None  # None until the cluster has compared them
    messages: Mapping[str, MessageCheck] = field(default_factory=dict)  # by name, for the members that were just tested


class StepKind(StrEnum):
    """What a step of a plan does."""

    DEPLOY = "deploy"  # deploy companions, and members that need not wait for anything
    REPAIR = "repair"  # of the members that have to restart, restart those that do not serve, all at once
    INSTALL = "install-secret"
    FULL_STOP = "full-stop"  # restart members at once, because changed and unchanged ones cannot talk to each other
    FLAGS = "enable-flags"
    RESTART = "restart"  # restart one member, after draining it if the others can serve alone
    ADD = "add"
    CATCH_UP = "catch-up"  # wait until a restarted or added member is back
    RETIRE = "retire"  # move all replicas off members, and take those out of the cluster
    REMOVE = "remove"  # stop members or companions for good, and keep their volumes
    SPREAD = "spread"  # move replicas and leaders onto the members that were added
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
    DISCARD = auto()
    EMPTY_CLUSTER = auto()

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
    Consent.DISCARD: "discards messages",
    Consent.EMPTY_CLUSTER: "starts an empty cluster",
}


@dataclass(frozen=True, slots=True)
class Step:
    """One numbered line of a plan. It may take several moves to carry out."""

    kind: StepKind
    names: tuple[str, ...]  # the members, companions or secrets that it acts on
    words: str  # its description for the operator
    consent: Consent | None = None  # None if it needs no consent


@dataclass(frozen=True, slots=True)
class TransientLoss:
    """The transient messages that a queue loses when its member stops, or that a member could not count."""

    member: str
    vhost: str = ""
    queue: str = ""
    messages: int | None = None  # None if the member did not answer; it then names no queue either


@dataclass(frozen=True, slots=True)
class RolloutPlan:
    """What a change would do, as it is shown to the operator. Nothing is done while there are `refusals`."""

    differences: tuple[str, ...] = ()
    steps: tuple[Step, ...] = ()
    effects: tuple[str, ...] = ()  # what clients will notice
    afterwards: tuple[str, ...] = ()  # what the operator should know or do once the steps are done
    refusals: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    definitions: DefinitionsPlan | None = None
    not_compared: str = ""  # why it is unknown whether the definitions differ
    transient: tuple[TransientLoss, ...] = ()  # the losses that need consent
    # The status shows an unfinished rollout, so this one has to record its end even if it has no steps.
    follows_unfinished: bool = False

    def as_json(self) -> dict[str, object]:
        """Return the plan as `--json` prints it. A refused plan has no `steps`, `effects` or `afterwards` there."""
        plan = replace(self, steps=(), effects=(), afterwards=()) if self.refusals else self
        document = asdict(plan)
        del document["follows_unfinished"]
        return document | {"steps": [asdict(step) | {"consent": str(step.consent or "")} for step in plan.steps]}


class Platform(Protocol):
    """What runs the members: Docker Swarm, the demo or plain hosts. It knows what is deployed and what is wanted.

    Any method may raise PlatformUnavailable. A running `Rollout` then observes and tries again, until its deadline.
    """

    def observe(self) -> Deployment:
        """Report what is deployed now, and how that differs from what is wanted."""

    def invoke(self, arguments: Sequence[str], seconds: float) -> Completed:
        """Run a command of rmqcluster for up to `seconds`, with the cluster's settings and the wanted size."""

    def define(self, arguments: Sequence[str], say: Say) -> Completed:
        """Run `provision` on the wanted definitions, and pass its progress to `say`.

        It may run for as long as it keeps reporting progress.
        """

    def remember(self, intent: Intent) -> None:
        """Store the intent, so that `observe` returns it from now on, on any machine."""

    def copy_ahead(self, name: str, say: Say) -> None:
        """Copy most of the data of a seat that `has_data_to_copy` while its member serves. `deploy` copies the rest."""

    def deploy(self, names: Sequence[str]) -> None:
        """Deploy these members and companions as they are wanted. A member that runs is restarted in any case.

        When it returns, the members' `revision` has changed, and Redis and PostgreSQL run if they were deployed early.
        """

    def install(self, credential: str) -> None:
        """Make the server of this credential accept its new value.

        `observe` no longer lists the credential afterwards, unless the server may have lost it.
        """

    def roll_back(self, name: str) -> None:
        """Restart a member as it was before its last `deploy`."""

    def remove(self, names: Sequence[str]) -> None:
        """Stop these members and companions for good, and keep their data."""
