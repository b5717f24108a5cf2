"""Reads the brokers' feature flags, and enables those that an upgrade has left disabled.

It speaks to the brokers themselves, so the supervisors may be of any release. What is left to do is read from the
brokers each time, so it can be killed and run again.
"""

from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import asdict, dataclass, replace

from rmqcluster.base.commands import FINALIZE, STATUS
from rmqcluster.base.retry import Retry, changes
from rmqcluster.broker.admin.flags_api import REPLY_SECONDS, Features, FlagsApi, StillEnabling
from rmqcluster.broker.node.khepri_move import PluginSurvey
from rmqcluster.cluster.control import finalizing, guards
from rmqcluster.cluster.control.request import check_free
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.versions import KHEPRI
from rmqcluster.errors import BrokerUnavailable, CommandFailed, OperationRefused, StoreUnavailable
from rmqcluster.operate import khepri
from rmqcluster.operate.operation_progress import operator
from rmqcluster.operate.session import Session

ENABLE_SECONDS = 1800.0  # for one flag: the migration to Khepri copies every queue and binding
SETTLE_SECONDS = 60.0
POLL_SECONDS = 1.0
COMMAND = "finalize"
AGAIN = "Flags that were enabled stay so; to continue, run again:"


@dataclass(frozen=True, slots=True)
class FlagSurvey:
    """What the brokers report together. None is unknown."""

    versions: dict[str, str | None]
    enabled: list[str] | None
    pending: list[str] | None  # in the order in which they are enabled
    deprecated: list[str] | None
    address: str  # of a broker that answered
    node: str = ""  # that broker
    plugins: PluginSurvey | None = None

    @property
    def moves_to_khepri(self) -> bool:
        return KHEPRI in (self.pending or ())

    def as_json(self) -> dict[str, object]:
        flags = {name: getattr(self, name) for name in ("versions", "enabled", "pending", "deprecated")}
        if self.plugins is None:
            return flags | {"unmigrated": None, "plugins": None}
        data = self.plugins.data
        tables = [{"node": table.node, "table": table.name, "rows": table.rows} for table in data.unmigrated]
        unmigrated = None if data.unread and not tables else tables
        return flags | {"unmigrated": unmigrated, "plugins": [asdict(use) for use in self.plugins.in_use]}


class FeatureFlags:
    def __init__(self, session: Session) -> None:
        self._session, self._api = session, FlagsApi(session.settings)

    def survey(self, *, keep_mnesia: bool) -> FlagSurvey:
        """Needs no Redis. Raises BrokerUnavailable if no broker answers."""
        view = StoreView()
        with suppress(StoreUnavailable):
            view = self._session.store.snapshot()
        return self._survey(view, keep_mnesia)

    def plan(self, *, keep_mnesia: bool) -> FlagSurvey:
        """The survey, with the plugins if they can be read."""
        survey = self.survey(keep_mnesia=keep_mnesia)
        with suppress(BrokerUnavailable):
            return replace(survey, plugins=khepri.read_plugins(self._session, survey.node))
        return survey

    def checked(self, *, keep_mnesia: bool) -> FlagSurvey:
        """The survey, if what is pending may be enabled now. Raises OperationRefused, Busy and BrokerUnavailable."""
        view = self._session.store.snapshot()
        survey = self._survey(view, keep_mnesia)
        # Before the next series, `up` enables flags on whatever patch releases the members run.
        _refuse(finalizing.mixed(survey.versions, patches_count=not keep_mnesia))
        if survey.pending is None:
            raise BrokerUnavailable(
                "no broker lists its feature flags; RabbitMQ 3.10 needs a valid MQ_ADMIN_USER for that"
            )
        if survey.pending:
            check_free(view)
            _refuse(finalizing.unready(view, survey.pending))
            self._api.administrator()
        return self._cleared_for_khepri(survey, "refused, nothing was changed") if survey.moves_to_khepri else survey

    def enable(self, address: str, flags: list[str], tell: Callable[[str], None]) -> None:
        try:
            for number, flag in enumerate(flags, 1):
                self._await_readiness(flag, tell)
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
            self._note(None)
        with suppress(StoreUnavailable):
            self._session.store.record_event(
                Event(operator(), COMMAND, f"enabled the feature flags {', '.join(flags)}")
            )

    def _survey(self, view: StoreView, keep_mnesia: bool) -> FlagSurvey:
        announced, brokers = finalizing.running_versions(view), self._session.brokers
        asked = {node: address for node, address in brokers.items() if node in announced} or brokers
        troubles: list[str] = []

        def ask(address: str) -> Features | None:
            try:
                return self._api.features(address)
            except BrokerUnavailable as error:
                troubles.append(str(error))
                return None

        with ThreadPoolExecutor(max(1, len(asked))) as pool:
            answers = {node: one for node, one in zip(asked, pool.map(ask, asked.values()), strict=True) if one}
        if not answers:
            raise BrokerUnavailable(f"no broker answers: {min(troubles, default='none is known')}. See: {STATUS}")
        versions = (announced or dict.fromkeys(asked)) | {node: one.version for node, one in answers.items()}
        enabled, pending = _flags(answers.values())
        used = [one.deprecated for one in answers.values() if one.deprecated is not None]
        chosen = min(answers, key=lambda node: (answers[node].pending is None, node))
        return FlagSurvey(
            versions=dict(sorted(versions.items())),
            enabled=None if enabled is None else sorted(enabled),
            pending=None if pending is None else finalizing.in_order(pending - {KHEPRI} if keep_mnesia else pending),
            deprecated=sorted(frozenset().union(*used)) if used else None,
            address=asked[chosen],
            node=chosen,
        )

    def _await_readiness(self, flag: str, tell: Callable[[str], None]) -> None:
        """The cluster may have changed since the question, or the last flag."""

        def obstacle() -> str:
            view = self._session.store.snapshot()
            mixed = finalizing.mixed(finalizing.running_versions(view), patches_count=flag == KHEPRI)
            return guards.busy(view) or mixed or finalizing.unready(view, [flag]) or ""

        waits = changes(lambda _: tell(f"waiting for the cluster before {flag}"))
        retry = Retry(SETTLE_SECONDS, POLL_SECONDS, (StoreUnavailable,))
        if why := retry.until_gone(obstacle, lambda _: waits(flag)):
            raise OperationRefused(f"stopped before {flag}: {why}")

    def _enable(self, address: str, flag: str, step: str) -> None:
        def attempt() -> None:
            self._note(step)
            self._api.enable(address, flag)

        Retry(ENABLE_SECONDS, POLL_SECONDS, (StillEnabling,)).call(attempt)

    def _enable_khepri(self, step: str) -> None:
        """The plugins are read again: the question to the operator may have taken long."""
        survey = self.survey(keep_mnesia=False)
        if survey.moves_to_khepri:
            survey = self._cleared_for_khepri(survey, f"stopped before {KHEPRI}")
        if survey.plugins is None:  # an earlier run has enabled it; the flags are verified at the end
            return
        if khepri.needs_guard(survey.plugins.data):
            khepri.move(self._session, survey.node, ENABLE_SECONDS, lambda: self._note(step))
        else:
            self._enable(survey.address, KHEPRI, step)

    def _cleared_for_khepri(self, survey: FlagSurvey, refused: str) -> FlagSurvey:
        """With the plugins, if the move loses none of their data. Raises OperationRefused and BrokerUnavailable."""
        try:
            plugins = khepri.read_plugins(self._session, survey.node)
            if why := khepri.refusal(plugins.data):
                raise OperationRefused(f"{refused}: {why}")
        except (BrokerUnavailable, OperationRefused):
            # The move of a run that was killed may have ended just now, and stopped Mnesia under the question.
            again = self.survey(keep_mnesia=False)
            if KHEPRI not in (again.enabled or ()):
                raise
            return again
        return replace(survey, plugins=plugins)

    def _verify(self, flags: list[str]) -> None:
        def missing() -> list[str]:
            enabled = self.survey(keep_mnesia=False).enabled or ()
            return [flag for flag in flags if flag not in enabled]

        if left := Retry(SETTLE_SECONDS, POLL_SECONDS, (BrokerUnavailable,)).until_gone(missing):
            raise CommandFailed(f"the brokers do not report {', '.join(left)} as enabled; their logs have the reason")

    def _note(self, step: str | None) -> None:
        """Show the step in the status, or end that. The note of a change that runs this command is left alone."""
        store = self._session.store
        with suppress(StoreUnavailable):
            note = store.snapshot().change
            if note is None or note.command == COMMAND:
                store.note_change(
                    f"{COMMAND}: {step}", REPLY_SECONDS + 5, command=COMMAND
                ) if step else store.end_change()


def _flags(answers: Iterable[Features]) -> tuple[frozenset[str], frozenset[str]] | tuple[None, None]:
    """Those that are enabled on every broker that has them, and the others that every broker calls stable."""
    known = [(one.enabled, one.pending) for one in answers if one.enabled is not None and one.pending is not None]
    if not known:
        return None, None
    enabled, pending = (frozenset[str]().union(*sets) for sets in zip(*known, strict=True))
    return enabled - pending, pending.intersection(*(on | off for on, off in known))


def _refuse(why: str | None) -> None:
    if why:
        raise OperationRefused(f"refused, nothing was changed: {why}")
