"""`finalize`: enables the feature flags that an upgrade has left disabled.

It speaks to the brokers themselves, so the supervisors may be of any release. What is left to do is read from the
brokers each time, so it can be killed and run again.
"""

from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass

import click

from rmqcluster.broker.admin.flags_api import REPLY_SECONDS, Features, FlagsApi, StillEnabling
from rmqcluster.cli.hints import hint
from rmqcluster.cli.maintain.operation_commands import Mode, confirm, say
from rmqcluster.cli.session import Session, command_options, echo_json
from rmqcluster.cli.terminal import ended_in_order, waiting_for
from rmqcluster.control import finalizing, guards
from rmqcluster.control.request import check_free
from rmqcluster.core.model import StoreView
from rmqcluster.core.records import Event
from rmqcluster.core.versions import FINALIZE, KHEPRI
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ExitCode, OperationRefused, StoreUnavailable
from rmqcluster.operate.operation_progress import operator
from rmqcluster.retry import Retry, changes

ENABLE_SECONDS = 1800.0  # for one flag: the migration to Khepri copies every queue and binding
SETTLE_SECONDS = 60.0
POLL_SECONDS = 1.0
NOTE = "finalize: "  # begins the text of its own note in the status
AGAIN = f"Flags that were enabled stay so; to continue, run again: {FINALIZE}"


@dataclass(frozen=True, slots=True)
class FlagSurvey:
    """What the brokers report together. None is unknown."""

    versions: dict[str, str | None]
    enabled: list[str] | None
    pending: list[str] | None  # in the order in which they are enabled
    deprecated: list[str] | None
    address: str  # of a broker that answered

    def as_json(self) -> dict[str, object]:
        return {name: getattr(self, name) for name in ("versions", "enabled", "pending", "deprecated")}


@click.command()
@click.option("--yes", is_flag=True, help="Do not ask.")
@click.option("--keep-mnesia", is_flag=True, help="Do not migrate to Khepri.")
@click.option("--plan", is_flag=True, help="Only show versions, feature flags and deprecated features in use.")
@command_options()
def finalize(session: Session, yes: bool, keep_mnesia: bool, plan: bool, as_json: bool) -> int:
    """Enable the stable feature flags after an upgrade; from RabbitMQ 4.2 on also migrate to Khepri.

    This cannot be undone. All members have to serve with the same version. It may be interrupted and run again.
    """
    api = FlagsApi(session.settings)
    if plan:
        found = _survey(session, api, _view_if_any(session), keep_mnesia)
        echo_json(found.as_json()) if as_json else click.echo(hint(_in_words(found)))
        return int(ExitCode.OK)
    view = session.store.snapshot()
    found = _survey(session, api, view, keep_mnesia)
    # Before the next series, `up` enables flags on whatever patch releases the members run.
    _refuse(finalizing.mixed(found.versions, patches_count=not keep_mnesia))
    if found.pending is None:
        raise BrokerUnavailable("no broker lists its feature flags; RabbitMQ 3.10 needs a valid MQ_ADMIN_USER for that")
    text = "nothing to do: all stable feature flags are enabled" + (", Khepri aside" if keep_mnesia else "")
    if found.pending:
        check_free(view)
        _refuse(finalizing.unready(view, found.pending))
        api.administrator()
        confirm(Mode(yes, True, as_json), _consequences(found.pending))
        with ended_in_order(), waiting_for("the feature flags", say) as tell:
            _enable_all(session, api, found.address, found.pending, tell)
        text = f"done: enabled {', '.join(found.pending)}"
    echo_json({"outcome": "done", "text": text, "changed": found.pending}) if as_json else click.echo(text)
    return int(ExitCode.OK)


def _view_if_any(session: Session) -> StoreView:
    try:
        return session.store.snapshot()
    except StoreUnavailable:
        return StoreView()


def _survey(session: Session, api: FlagsApi, view: StoreView, keep_mnesia: bool) -> FlagSurvey:
    """Raises BrokerUnavailable if no broker answers."""
    announced = finalizing.running_versions(view)
    asked = {node: address for node, address in session.brokers.items() if node in announced} or session.brokers
    troubles: list[str] = []

    def ask(address: str) -> Features | None:
        try:
            return api.features(address)
        except BrokerUnavailable as error:
            troubles.append(str(error))
            return None

    with ThreadPoolExecutor(max(1, len(asked))) as pool:
        answers = {node: one for node, one in zip(asked, pool.map(ask, asked.values()), strict=True) if one}
    if not answers:
        raise BrokerUnavailable(f"no broker answers: {min(troubles, default='none is known')}. See: rmqcluster status")
    versions = (announced or dict.fromkeys(asked)) | {node: one.version for node, one in answers.items()}
    enabled, pending = _flags(answers.values())
    used = [one.deprecated for one in answers.values() if one.deprecated is not None]
    return FlagSurvey(
        versions=dict(sorted(versions.items())),
        enabled=None if enabled is None else sorted(enabled),
        pending=None if pending is None else finalizing.in_order(pending - {KHEPRI} if keep_mnesia else pending),
        deprecated=sorted(frozenset().union(*used)) if used else None,
        address=asked[min(answers, key=lambda node: (answers[node].pending is None, node))],
    )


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


def _consequences(flags: list[str]) -> tuple[str, ...]:
    khepri = (
        "The metadata is migrated from Mnesia to Khepri. Near the end, declaring queues and bindings pauses. "
        "Afterwards such changes need a majority of the members."
    )
    return (
        f"These feature flags will be enabled: {', '.join(flags)}",
        *([khepri] if KHEPRI in flags else []),
        "This CANNOT BE UNDONE: no RabbitMQ without these flags can join this cluster or open its volumes.",
    )


def _enable_all(session: Session, api: FlagsApi, address: str, flags: list[str], tell: Callable[[str], None]) -> None:
    try:
        for number, flag in enumerate(flags, 1):
            _await_readiness(session, flag, tell)
            step = f"step {number} of {len(flags)}: enable {flag}"
            tell(step)
            _enable(session, api, address, flag, step)
        _verify(session, api, flags)
    except (BrokerUnavailable, CommandFailed, OperationRefused, StoreUnavailable) as error:
        raise type(error)(f"{error}. {AGAIN}") from error
    finally:
        _note(session, None)
    with suppress(StoreUnavailable):
        session.store.record_event(Event(operator(), "finalize", f"enabled the feature flags {', '.join(flags)}"))


def _await_readiness(session: Session, flag: str, tell: Callable[[str], None]) -> None:
    """The cluster may have changed since the question, or the last flag."""

    def obstacle() -> str:
        view = session.store.snapshot()
        mixed = finalizing.mixed(finalizing.running_versions(view), patches_count=flag == KHEPRI)
        return guards.busy(view) or mixed or finalizing.unready(view, [flag]) or ""

    waits = changes(lambda _: tell(f"waiting for the cluster before {flag}"))
    retry = Retry(SETTLE_SECONDS, POLL_SECONDS, (StoreUnavailable,))
    if why := retry.until_gone(obstacle, lambda _: waits(flag)):
        raise OperationRefused(f"stopped before {flag}: {why}")


def _enable(session: Session, api: FlagsApi, address: str, flag: str, step: str) -> None:
    def attempt() -> None:
        _note(session, step)
        api.enable(address, flag)

    Retry(ENABLE_SECONDS, POLL_SECONDS, (StillEnabling,)).call(attempt)


def _verify(session: Session, api: FlagsApi, flags: list[str]) -> None:
    def missing() -> list[str]:
        enabled = _survey(session, api, _view_if_any(session), keep_mnesia=False).enabled or ()
        return [flag for flag in flags if flag not in enabled]

    if left := Retry(SETTLE_SECONDS, POLL_SECONDS, (BrokerUnavailable,)).until_gone(missing):
        raise CommandFailed(f"the brokers do not report {', '.join(left)} as enabled; their logs have the reason")


def _note(session: Session, step: str | None) -> None:
    """Show the step in the status, or end that. The note of a change that runs this command is left alone."""
    with suppress(StoreUnavailable):
        note = session.store.snapshot().change
        if note is None or note.text.startswith(NOTE):
            session.store.note_change(NOTE + step, REPLY_SECONDS + 5) if step else session.store.end_change()


def _in_words(found: FlagSurvey) -> str:
    def listed(names: list[str] | None) -> str:
        return "unknown" if names is None else ", ".join(names) or "none"

    lines = [f"{node}: RabbitMQ {version or 'unknown'}" for node, version in found.versions.items()]
    lines.append(f"feature flags to enable: {listed(found.pending)}")
    lines.append(f"deprecated features in use: {listed(found.deprecated)}")
    return "\n".join(lines)
