"""What a slot gives to one run, and what it makes of its end."""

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
SPARE_THREADS = 1000  # the kernel counts threads as processes, and those of other containers' slots with the same user
TASK_ID = "RMQCLUSTER_TASK_ID"
_NAMES_OF_A_DATABASE = frozenset({*table.DATABASE_URL.names, *table.POSTGRES_PASSWORD.names})


@dataclass(slots=True)
class RunOutcome:
    """Of one run, as far as it got."""

    error: str = ""
    again: bool = False
    code: int = CANNOT_RUN
    log: str = ""
    output: bytes = b""
    raised: bool = False
    is_final: bool = False
    retry_seconds: float | None = None
    was_cut_short: bool = False  # by a limit or an order
    meter: Meter | None = None  # once it has begun
    is_shared_failure: bool = False

    def result(
        self, worker: str, offer: Offer, masker: Masker, seconds: float, cpu_seconds: float, memory_bytes: int
    ) -> Result:
        error, log = shortened(masker.clean(self.error), ERROR_CHARACTERS), masker.clean(self.log)[-LOG_CHARACTERS:]
        how = self.again, self.code, seconds, cpu_seconds, memory_bytes, log, self.output, self.raised
        retry = self.is_final, self.retry_seconds, self.is_shared_failure
        return Result(worker, offer.ticket, offer.name, error, *how, (), *retry)


def read_exception(one: RunOutcome, masker: Masker) -> None:
    """A function's output is its result, its exception, or nothing. The child is not trusted to keep to that."""
    if not one.error:
        one.error = "" if one.output else "ended without a result"
        return
    output, one.output = one.output, b""
    if one.code in (RAISED, TRY_AGAIN):
        with suppress(ValueError, TypeError, KeyError):
            given = parse_json(output)
            masked = masker.exception(*(str(given[name]) for name in ("type", "message", "traceback")))
            if not one.again:  # at the time limit, it shows where the function was
                line_end = "\n" if one.log and not one.log.endswith("\n") else ""
                one.log += line_end + shortened(masked["traceback"], 6000)
            if not one.was_cut_short:
                one.error = f"{masked['type']}: {masked['message']}".removesuffix(": ") or one.error
                one.output, one.raised = as_json(masked, "an exception"), True
                one.is_final = given["is_final"] is True
                if given["retry_seconds"] is not None:
                    one.retry_seconds = RetryIn(given["retry_seconds"]).seconds


def variables_of(offer: Offer, home: Home, here: Path) -> dict[str, str]:
    """What all tasks of its definition have in their environment."""
    pairs = [one.partition("=") for one in offer.environment]
    if not all(name and sign for name, sign, _ in pairs):
        raise NotAllowed("its environment has an entry that is not like NAME=value")
    own = {name: value for name, _, value in pairs}
    names = {*own, *map(variable_of, offer.secrets)}
    # The URL that the worker provides would override the database that a definition names.
    has_database = CONNECT_LATER in home.environment and not names.isdisjoint(_NAMES_OF_A_DATABASE)
    return home.variables(here) | ({table.DATABASE_URL.name: ""} if has_database else {}) | own


def environment_of(offer: Offer, home: Home, here: Path, secrets: dict[str, str]) -> dict[str, str]:
    ticket = offer.ticket
    own = {TASK_ID: ticket.task, "RMQCLUSTER_TASK_ATTEMPT": str(ticket.attempt), "RMQCLUSTER_TASK_KEY": offer.key}
    return variables_of(offer, home, here) | secrets | own


def kernel_limits(limits: Limits, home: Home, spare_seconds: int | None = 0) -> list[tuple[int, int]]:
    """What the kernel watches by itself, at most this worker's own limits; `watch` looks at all processes together.

    None is for memory: the kernel's limits count address space, of which threads and runtimes reserve gigabytes.
    Without `spare_seconds` none is for processor time, either: the process may run any number of tasks.
    """
    wanted = {resource.RLIMIT_CORE: 0}
    if spare_seconds is not None:
        wanted[resource.RLIMIT_CPU] = round(limits.cpu_seconds) + 2 + spare_seconds  # after `watch`, which says why
    if home.user is not None:  # a fork bomb would fill the host between two looks
        wanted[resource.RLIMIT_NPROC] = limits.processes + SPARE_THREADS
    return [(kind, _clamped(kind, most)) for kind, most in wanted.items()]


def _clamped(kind: int, wanted: int) -> int:
    _, own = resource.getrlimit(kind)
    return wanted if own == resource.RLIM_INFINITY else min(wanted, own)


def in_words(code: int) -> str:
    if code < 0:
        known = {int(one): one.name for one in Signals}
        return f"ended by {known.get(-code, f'signal {-code}')}"
    return f"exit code {code}" if code else ""
