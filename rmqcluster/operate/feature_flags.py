"""Reads the brokers' feature flags, and enables those that an upgrade has left disabled, for `finalize`.

It talks to the brokers themselves, so the supervisors may be of any release. What is left to do is read from the
brokers each time, so the command can be killed and run again.
"""

from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import asdict, dataclass, replace

from rmqcluster.access.session import Session
from rmqcluster.backups.model.contents import BACKUP_PARAMETER
from rmqcluster.base.commands import FINALIZE, STATUS
from rmqcluster.base.retry import Retry, changes
from rmqcluster.broker.admin.flags_api import READ_SECONDS, REPLY_SECONDS, Features, FlagsApi, StillEnabling
from rmqcluster.broker.definitions import large_parameters
from rmqcluster.broker.node.khepri_move import PluginSurvey
from rmqcluster.cluster.control import finalizing, guards
from rmqcluster.cluster.control.request import check_free
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.points import POINTS_PARAMETER
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.versions import KHEPRI, MESSAGE_BACKUPS
from rmqcluster.cluster.store import codec, fields
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError, OperationRefused, StoreUnavailable
from rmqcluster.operate import khepri, machine_versions
from rmqcluster.operate.machine_versions import OldMachine
from rmqcluster.operate.operation_progress import operator

ENABLE_SECONDS = 1800.0  # for one flag: the migration to Khepri copies every queue and binding
SETTLE_SECONDS = 60.0  # for the cluster to be ready for a flag, and to report the flags as enabled
POLL_SECONDS = 1.0
COMMAND = "finalize"
AGAIN = "Flags that were enabled stay so; to continue, run again:"


@dataclass(frozen=True, slots=True)
class FlagSurvey:
    """The versions, feature flags and deprecated features of all brokers together. None means unknown."""

    versions: dict[str, str | None]
    enabled: list[str] | None
    pending: list[str] | None  # flags still to enable, in that order
    deprecated: list[str] | None
    address: str  # the management API of a broker that answered
    node: str = ""  # that broker's name
    plugins: PluginSurvey | None = None  # what plugins keep in Mnesia, which matters for the move to Khepri
    old_machines: list[OldMachine] | None = None  # the quorum queues that are not ready for a pending flag
    # The Unix time of the last backup with messages, or 0 if there is none. None also if there can be none.
    messages_backup_at: int | None = None

    @property
    def moves_to_khepri(self) -> bool:
        return KHEPRI in (self.pending or ())

    def as_json(self) -> dict[str, object]:
        flags = {name: getattr(self, name) for name in ("versions", "enabled", "pending", "deprecated")}
        flags["old_machines"] = None if self.old_machines is None else list(map(asdict, self.old_machines))
        flags["messages_backup_at"] = self.messages_backup_at
        if self.plugins is None:
            return flags | {"unmigrated": None, "plugins": None}
        data = self.plugins.data
        tables = [{"node": table.node, "table": table.name, "rows": table.rows} for table in data.unmigrated]
        unmigrated = None if data.unread and not tables else tables
        return flags | {"unmigrated": unmigrated, "plugins": [asdict(use) for use in self.plugins.in_use]}


class FeatureFlags:
    """Surveys and enables a cluster's feature flags.

    The methods' argument `keep_mnesia` leaves Khepri's flag out of the pending ones.
    """

    def __init__(self, session: Session) -> None:
        self._session = session
        self._api = FlagsApi(session.settings)

    def survey(self, *, keep_mnesia: bool) -> FlagSurvey:
        """Ask the brokers for their flags. It works without Redis. Raises BrokerUnavailable if no broker answers."""
        view = StoreView()
        with suppress(StoreUnavailable):
            view = self._session.store.snapshot()
        return self._survey(view, keep_mnesia)

    def plan(self, *, keep_mnesia: bool) -> FlagSurvey:
        """Return the survey, with the last backup, the machine versions and the plugins' data if those can be read."""
        survey = self.survey(keep_mnesia=keep_mnesia)
        with suppress(BrokerUnavailable, ConfigurationError):
            survey = replace(survey, messages_backup_at=self._messages_backup_at(survey))
        with suppress(BrokerUnavailable):
            survey = self._with_old_machines(survey)
        with suppress(BrokerUnavailable):
            return replace(survey, plugins=khepri.read_plugins(self._session, survey.node))
        return survey

    def _messages_backup_at(self, survey: FlagSurvey) -> int | None:
        if any(not MESSAGE_BACKUPS.works_on(version) for version in survey.versions.values() if version):
            return None
        client = replace(self._api.administrator(survey.address), seconds=READ_SECONDS)
        parameters = large_parameters.by_name(client.rows("/api/global-parameters"))
        record = parameters.get(BACKUP_PARAMETER)
        at = record.get("messages_at") if isinstance(record, dict) else None
        points = codec.unsigned(str(parameters.get(POINTS_PARAMETER)), fields.points)
        return max(at if isinstance(at, int) else 0, int(points.messages_at or 0) if points else 0)

    def checked(self, *, keep_mnesia: bool) -> FlagSurvey:
        """Return the survey, after checking that its pending flags may be enabled now.

        Raises OperationRefused, Busy and BrokerUnavailable.
        """
        view = self._session.store.snapshot()
        survey = self._survey(view, keep_mnesia)
        # Patch releases may differ if Mnesia is kept: that is how `up` enables flags before it upgrades to the
        # next series.
        _refuse(finalizing.mixed(survey.versions, patches_count=not keep_mnesia))
        if survey.pending is None:
            raise BrokerUnavailable(
                "no broker lists its feature flags; RabbitMQ 3.10 needs a valid MQ_ADMIN_USER for that"
            )
        if survey.pending:
            check_free(view)
            _refuse(finalizing.unready(view, survey.pending))
            self._api.administrator()  # fail now if there is none
        survey = self._with_old_machines(survey)
        return self._cleared_for_khepri(survey, "refused, nothing was changed") if survey.moves_to_khepri else survey

    def enable(self, address: str, flags: list[str], tell: Callable[[str], None]) -> None:
        """Enable the flags in order through the broker at `address`, and verify them. `tell` gets the progress.

        An error ends with the advice to run the command again, which continues where this stopped.
        """
        try:
            for number, flag in enumerate(flags, 1):
                self._await_readiness(flag, tell)
                if number == 1:  # RabbitMQ also enables the flags that a flag depends on, in an order of its own
                    machine_versions.upgrade(self._session, self._node_at(address), flags, tell)
                step = f"step {number} of {len(flags)}: enable {flag}"
                tell(step)
                if flag == KHEPRI:
                    self._enable_khepri(step)
                else:
                    self._enable(address, flag, step)
            self._verify(flags)
        except (BrokerUnavailable, CommandFailed, OperationRefused, StoreUnavailable) as error:
            raise type(error)(f"{error}. {AGAIN} {FINALIZE}") from error
        finally:
            self._show_step(None)
        with suppress(StoreUnavailable):
            self._session.store.record_event(
                Event(operator(), COMMAND, f"enabled the feature flags {', '.join(flags)}")
            )

    def _survey(self, view: StoreView, keep_mnesia: bool) -> FlagSurvey:
        """Ask the brokers in parallel, and merge their answers.

        Those are the members that `view` lists and whose addresses are known here or, if there are none, all known
        ones.
        """
        announced = finalizing.running_versions(view)
        brokers = self._session.brokers
        addresses = {node: address for node, address in brokers.items() if node in announced} or brokers
        errors: list[str] = []

        def ask(address: str) -> Features | None:
            try:
                return self._api.features(address)
            except BrokerUnavailable as error:
                errors.append(str(error))
                return None

        with ThreadPoolExecutor(max(1, len(addresses))) as pool:
            answers = {
                node: features
                for node, features in zip(addresses, pool.map(ask, addresses.values()), strict=True)
                if features
            }
        if not answers:
            raise BrokerUnavailable(f"no broker answers: {min(errors, default='none is known')}. See: {STATUS}")
        versions = (announced or dict.fromkeys(addresses)) | {
            node: features.version for node, features in answers.items()
        }
        enabled, pending = _flags(answers.values())
        deprecated = [features.deprecated for features in answers.values() if features.deprecated is not None]
        chosen = min(answers, key=lambda node: (answers[node].pending is None, node))
        if pending is not None and keep_mnesia:
            pending -= {KHEPRI}
        return FlagSurvey(
            versions=dict(sorted(versions.items())),
            enabled=None if enabled is None else sorted(enabled),
            pending=None if pending is None else finalizing.in_order(pending),
            deprecated=sorted(frozenset().union(*deprecated)) if deprecated else None,
            address=addresses[chosen],
            node=chosen,
        )

    def _with_old_machines(self, survey: FlagSurvey) -> FlagSurvey:
        """Add the queues that are not ready for the pending flags, if those are known. Raises BrokerUnavailable."""
        if survey.pending is None:
            return survey
        return replace(survey, old_machines=machine_versions.old_machines(self._session, survey.node, survey.pending))

    def _node_at(self, address: str) -> str:
        """Return the member whose management API has this address, or "" if none is known."""
        return next((node for node, own_address in self._session.brokers.items() if own_address == address), "")

    def _await_readiness(self, flag: str, tell: Callable[[str], None]) -> None:
        """Wait until this flag may be enabled. Raises OperationRefused after SETTLE_SECONDS.

        The cluster may have changed since the operator agreed, or since the previous flag.
        """

        def obstacle() -> str:
            view = self._session.store.snapshot()
            mixed = finalizing.mixed(finalizing.running_versions(view), patches_count=flag == KHEPRI)
            return guards.busy(view) or mixed or finalizing.unready(view, [flag]) or ""

        report_once = changes(lambda _: tell(f"waiting for the cluster before {flag}"))
        retry = Retry(SETTLE_SECONDS, POLL_SECONDS, (StoreUnavailable,))
        if reason := retry.until_gone(obstacle, lambda _: report_once(flag)):
            raise OperationRefused(f"stopped before {flag}: {reason}")

    def _enable(self, address: str, flag: str, step: str) -> None:
        """Enable one flag, and repeat the request while RabbitMQ is still working on it, for up to ENABLE_SECONDS."""

        def attempt() -> None:
            self._show_step(step)
            self._api.enable(address, flag)

        Retry(ENABLE_SECONDS, POLL_SECONDS, (StillEnabling,)).call(attempt)

    def _enable_khepri(self, step: str) -> None:
        """Move to Khepri. The plugins' data is checked again first, since the operator may have taken long to agree."""
        survey = self.survey(keep_mnesia=False)
        if survey.moves_to_khepri:
            survey = self._cleared_for_khepri(survey, f"stopped before {KHEPRI}")
        if survey.plugins is None:  # an earlier run has enabled it; the flags are verified at the end
            return
        if khepri.needs_guard(survey.plugins.data):
            khepri.move(self._session, survey.node, ENABLE_SECONDS, lambda: self._show_step(step))
        else:
            self._enable(survey.address, KHEPRI, step)

    def _cleared_for_khepri(self, survey: FlagSurvey, prefix: str) -> FlagSurvey:
        """Check that the move to Khepri would lose no plugin's data, and return the survey with that data.

        Raises BrokerUnavailable, or OperationRefused with a message that begins with `prefix`.
        """
        try:
            plugins = khepri.read_plugins(self._session, survey.node)
            if reason := khepri.refusal(plugins.data):
                raise OperationRefused(f"{prefix}: {reason}")
        except (BrokerUnavailable, OperationRefused):
            # A killed run may have left a move going on. If that has just ended, it stopped Mnesia while we were
            # reading it.
            new_survey = self.survey(keep_mnesia=False)
            if KHEPRI not in (new_survey.enabled or ()):
                raise
            return new_survey
        return replace(survey, plugins=plugins)

    def _verify(self, flags: list[str]) -> None:
        """Wait until the brokers report all these flags as enabled. Raises CommandFailed."""

        def missing() -> list[str]:
            enabled = self.survey(keep_mnesia=False).enabled or ()
            return [flag for flag in flags if flag not in enabled]

        if not_enabled := Retry(SETTLE_SECONDS, POLL_SECONDS, (BrokerUnavailable,)).until_gone(missing):
            raise CommandFailed(
                f"the brokers do not report {', '.join(not_enabled)} as enabled; their logs have the reason"
            )

    def _show_step(self, step: str | None) -> None:
        """Show the step in `status`, or stop showing one if it is None.

        The note of another command, such as a rollout that runs this one, is left alone.
        """
        store = self._session.store
        with suppress(StoreUnavailable):
            note = store.snapshot().change
            if note is None or note.command == COMMAND:
                if step:
                    store.note_change(f"{COMMAND}: {step}", REPLY_SECONDS + 5, command=COMMAND)
                else:
                    store.end_change()


def _flags(answers: Iterable[Features]) -> tuple[frozenset[str], frozenset[str]] | tuple[None, None]:
    """Merge the brokers' answers into the enabled and the pending flags, or two Nones if no broker lists any.

    A flag is enabled if no broker still has it pending. It is pending if one does, and every broker has it as stable or
    enabled.
    """
    per_broker = [
        (features.enabled, features.pending)
        for features in answers
        if features.enabled is not None and features.pending is not None
    ]
    if not per_broker:
        return None, None
    enabled, pending = (frozenset[str]().union(*sets) for sets in zip(*per_broker, strict=True))
    return enabled - pending, pending.intersection(*(on | off for on, off in per_broker))


def _refuse(reason: str | None) -> None:
    if reason:
        raise OperationRefused(f"refused, nothing was changed: {reason}")
