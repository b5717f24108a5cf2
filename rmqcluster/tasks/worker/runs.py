"""Helpers for one run of a task in a slot: its environment, its kernel limits, and the result made from its end."""

import resource
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from signal import Signals

from rmqcluster.base.config import table
from rmqcluster.base.strict_json import parse_json
from rmqcluster.tasks.application.app_env import CONNECT_LATER
from rmqcluster.tasks.protocol.control import RetryIn
from rmqcluster.tasks.protocol.functions import as_json, variable_of
from rmqcluster.tasks.protocol.messages import Limits, Offer, Result
from rmqcluster.tasks.worker.call import CANNOT_RUN, RAISED, TRY_AGAIN
from rmqcluster.tasks.worker.home import Home
from rmqcluster.tasks.worker.masking import Masker, shortened
from rmqcluster.tasks.worker.refusals import NotAllowed
from rmqcluster.tasks.worker.watch import Meter

LOG_CHARACTERS = ERROR_CHARACTERS = 8192
# RLIMIT_NPROC also counts threads, and those of slots in other containers that have the same user id.
SPARE_THREADS = 1000
TASK_ID = "RMQCLUSTER_TASK_ID"
_NAMES_OF_A_DATABASE = frozenset({*table.DATABASE_URL.names, *table.POSTGRES_PASSWORD.names})


@dataclass(slots=True)
class RunOutcome:
    """What is known of a run so far. The slot fills it in step by step; most fields are those of `Result`."""

    error: str = ""  # empty after a success
    again: bool = False  # it is to run again without using up a try
    code: int = CANNOT_RUN  # the exit code
    log: str = ""
    output: bytes = b""
    raised: bool = False  # `output` describes a function's exception
    is_final: bool = False  # no retry can help
    retry_seconds: float | None = None
    was_cut_short: bool = False  # it was ended by a limit or by an order
    meter: Meter | None = None  # None until the run has begun
    is_shared_failure: bool = False  # another task in the same process may be the cause

    def result(
        self, worker: str, offer: Offer, masker: Masker, seconds: float, cpu_seconds: float, memory_bytes: int
    ) -> Result:
        """Return the message for the scheduler, with the error and the log masked and shortened."""
        error = shortened(masker.clean(self.error), ERROR_CHARACTERS)
        log = masker.clean(self.log)[-LOG_CHARACTERS:]
        # These follow the order of `Result`'s fields. The `()` between them is `announces`, which a slot leaves empty.
        run_fields = self.again, self.code, seconds, cpu_seconds, memory_bytes, log, self.output, self.raised
        retry_fields = self.is_final, self.retry_seconds, self.is_shared_failure
        return Result(worker, offer.ticket, offer.name, error, *run_fields, (), *retry_fields)


def read_exception(one: RunOutcome, masker: Masker) -> None:
    """Interpret the output of a function's run, and update its outcome, `one`, in place.

    After a success, the output is the result, and a missing one is an error. After a failure, it may be an exception as
    JSON.

    An exception is masked, and becomes the error unless the run was cut short. Its traceback is added to the log unless
    the task is to be postponed. The function's process is not trusted to keep to this format, so output that cannot be
    parsed is dropped.
    """
    if not one.error:
        one.error = "" if one.output else "ended without a result"
        return
    output = one.output
    one.output = b""
    if one.code in (RAISED, TRY_AGAIN):
        with suppress(ValueError, TypeError, KeyError):
            exception = parse_json(output)
            masked = masker.exception(*(str(exception[name]) for name in ("type", "message", "traceback")))
            # A task that only asked to be postponed needs no traceback. One that was cut short by its time limit gets
            # it, to show where the function was, but keeps the limit as its error.
            if not one.again:
                line_end = "\n" if one.log and not one.log.endswith("\n") else ""
                one.log += line_end + shortened(masked["traceback"], 6000)
            if not one.was_cut_short:
                one.error = f"{masked['type']}: {masked['message']}".removesuffix(": ") or one.error
                one.output = as_json(masked, "an exception")
                one.raised = True
                one.is_final = exception["is_final"] is True
                if exception["retry_seconds"] is not None:
                    one.retry_seconds = RetryIn(exception["retry_seconds"]).seconds


def variables_of(offer: Offer, home: Home, here: Path) -> dict[str, str]:
    """Return the environment variables of a run, apart from its secrets and those that identify its task.

    These are the slot's basic variables, overridden by the definition's own. `here` is the run's temporary directory.

    Raises NotAllowed if an entry of the definition's environment is malformed.
    """
    pairs = [entry.partition("=") for entry in offer.environment]
    if not all(name and separator for name, separator, _ in pairs):
        raise NotAllowed("its environment has an entry that is not like NAME=value")
    defined = {name: value for name, _, value in pairs}
    names = {*defined, *map(variable_of, offer.secrets)}
    # CONNECT_LATER shows that the deploy has set up the task database for `Tasks()` inside tasks
    # (`app_env.with_database`). If the definition brings its own URL or password, that provided URL is blanked,
    # because it would take precedence.
    has_own_database = CONNECT_LATER in home.environment and not names.isdisjoint(_NAMES_OF_A_DATABASE)
    return home.variables(here) | ({table.DATABASE_URL.name: ""} if has_own_database else {}) | defined


def environment_of(offer: Offer, home: Home, here: Path, secrets: dict[str, str]) -> dict[str, str]:
    """Return the whole environment of one run: `variables_of`, its secrets, and the task's id, attempt and key.

    `here` is the run's temporary directory, and `secrets` maps the names of variables to their values.
    """
    ticket = offer.ticket
    identity = {TASK_ID: ticket.task, "RMQCLUSTER_TASK_ATTEMPT": str(ticket.attempt), "RMQCLUSTER_TASK_KEY": offer.key}
    return variables_of(offer, home, here) | secrets | identity


def kernel_limits(limits: Limits, home: Home, spare_seconds: int | None = 0) -> list[tuple[int, int]]:
    """Return the rlimits for a task's process as (resource, limit), none higher than this worker's own.

    They are only a backstop: `watch` enforces the limits on all processes of a task together. There is no rlimit for
    memory, because that would count address space, of which threads and runtimes reserve gigabytes.

    `spare_seconds` is added to the limit on processor time. None means no such limit, for a process that may run any
    number of tasks.
    """
    rlimits = {resource.RLIMIT_CORE: 0}
    if spare_seconds is not None:
        # Two seconds more let `watch` end the task first, since it can say why.
        rlimits[resource.RLIMIT_CPU] = round(limits.cpu_seconds) + 2 + spare_seconds
    if home.user is not None:  # A fork bomb would fill the host between two measurements.
        rlimits[resource.RLIMIT_NPROC] = limits.processes + SPARE_THREADS
    return [(kind, _clamped(kind, limit)) for kind, limit in rlimits.items()]


def _clamped(kind: int, wanted: int) -> int:
    """Return the wanted rlimit, or this process's hard limit if that is lower."""
    _, hard_limit = resource.getrlimit(kind)
    return wanted if hard_limit == resource.RLIM_INFINITY else min(wanted, hard_limit)


def in_words(code: int) -> str:
    """Describe an exit code, or the signal that a negative one stands for. Return "" for 0."""
    if code < 0:
        signal_names = {int(signal): signal.name for signal in Signals}
        return f"ended by {signal_names.get(-code, f'signal {-code}')}"
    return f"exit code {code}" if code else ""
