"""Runs the ends of a move on their hosts, from the operator's machine. A platform provides each `MoveEnd`."""

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, ExitStack, suppress
from dataclasses import dataclass, field
from enum import StrEnum, auto
from typing import ClassVar, Protocol

from rmqcluster.base.commands import UP
from rmqcluster.base.retry import Retry, changes
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import Say, printable
from rmqcluster.deploy.relocation.copies import DataCopy
from rmqcluster.errors import CommandFailed, PlatformUnavailable, RmqclusterError

DONE = "{}"  # the last line of an action that has no result
POLL_SECONDS = 0.3
STALL_SECONDS = 900.0  # longer than the ends wait for each other, since they know the cause
FAILURE_SECONDS = 3.0  # for the other end to fail too, which may name the cause


class MoveAction(StrEnum):
    """What a host does with its copy of the data."""

    INSPECT = auto()
    SEND_AHEAD = auto()
    HAND_OVER = auto()
    RECEIVE = auto()
    RELEASE = auto()
    DISCARD = auto()


@dataclass(frozen=True, slots=True)
class MoveRequest:
    """A request to one host of a move, which `handover.answer` handles as a job (`deploy/remote.py`)."""

    KIND: ClassVar[str] = "move"

    action: MoveAction
    token: str = ""  # of the copy that is released
    address: str = ""  # of the receiver, which listens on all of its addresses if this is empty
    port: int = 0
    # The `MoveEnd` fills these in.
    identity: Mapping[str, str] = field(default_factory=dict)  # the settings that name the member and its directories
    database: str = ""  # in place of `identity`: where the volume of the task database is mounted
    key_file: str = ""


@dataclass(frozen=True, slots=True)
class MoveProgress:
    """The state of the job on one host."""

    code: int | None = None  # None while it runs
    last_line: str = ""


class MoveEnd(Protocol):
    """One host, on which a job can run with the member's data."""

    @property
    def name(self) -> str: ...

    def running(self, request: MoveRequest, key: bytes) -> AbstractContextManager[Callable[[], MoveProgress]]:
        """Start the job, yield a function that reports on it, and end it afterwards.

        Unless `key` is empty, the request gets the name of a file with it.
        """


@dataclass(frozen=True, slots=True)
class MoveRoute:
    """The way of the data. The sender connects to `address`, and the receiver listens on all of its addresses."""

    source: MoveEnd
    target: MoveEnd
    address: str
    port: int


def run(end: MoveEnd, action: MoveAction, token: str = "") -> str:
    """Run a job on one host, and return its last line. Raises CommandFailed."""
    with end.running(MoveRequest(action, token), b"") as report:
        return _follow({end.name: report}, lambda _: None)[end.name].last_line


def inspect(end: MoveEnd) -> DataCopy:
    """Return what a host has of the member's data. Raises CommandFailed."""
    line = run(end, MoveAction.INSPECT)
    try:
        return DataCopy.from_json(parse_json(line))
    except KeyError as error:
        advice = "Use the release of rmqcluster that the member runs"
        raise CommandFailed(f"{end.name}: its report lacks {error.args[0]}, so nothing can move. {advice}") from None
    except (ValueError, TypeError):
        raise CommandFailed(f"{end.name}: its report did not arrive. Try again") from None


def send_ahead(route: MoveRoute, member: str, say: Say) -> None:
    """Copy the data of a member that serves, and pass the progress to `say`. Raises CommandFailed."""
    say(f"copying its data to the host {route.target.name}, while it serves")
    try:
        _send(route, MoveAction.SEND_AHEAD, say)
    except CommandFailed as error:
        raise _failure(member, error, "It was not stopped") from error


def hand_over(route: MoveRoute, member: str, stop: Callable[[], object], start: Callable[[], object], say: Say) -> None:
    """Stop a member, copy the rest of its data, and make that the valid copy. Raises CommandFailed.

    If that fails or is interrupted, it calls `start` to start the member where it was. That is always safe, because
    its supervisor refuses a copy that is no longer the valid one.
    """

    def go_back() -> str:
        try:
            start()
        except RmqclusterError as error:
            return f"{member} stays stopped: {error}"
        return f"{member} is started again on {route.source.name}, unless its data has left that host already"

    try:
        stop()
        say(f"  {member} is stopped for the rest of the copy")
        _send(route, MoveAction.HAND_OVER, lambda progress: say(f"  {member}: {progress}"))
    except (CommandFailed, PlatformUnavailable) as error:
        raise _failure(member, error, go_back()) from error
    except (KeyboardInterrupt, SystemExit):
        outcome = go_back()
        with suppress(OSError):  # the terminal may be gone
            say(outcome)
        raise


def _failure(member: str, error: Exception, outcome: str) -> CommandFailed:
    return CommandFailed(f"{member} has not moved: {error}\n{outcome}. Fix that, or undo the edit. Then type:  {UP}")


def _send(route: MoveRoute, action: MoveAction, say: Say) -> None:
    from rmqcluster.deploy.pki import issuing  # the hosts have no `cryptography`

    key = issuing.new_shared_key().as_pem()
    request = MoveRequest(action, address=route.address, port=route.port)
    with ExitStack() as ends:
        receiver = ends.enter_context(route.target.running(MoveRequest(MoveAction.RECEIVE, port=route.port), key))
        sender = ends.enter_context(route.source.running(request, key))
        _follow({route.source.name: sender, route.target.name: receiver}, say)


def _follow(reports: Mapping[str, Callable[[], MoveProgress]], say: Say) -> dict[str, MoveProgress]:
    """Wait until the job has succeeded on all hosts, for as long as the first one reports progress."""
    first = next(iter(reports))
    states = dict.fromkeys(reports, MoveProgress())
    tell = changes(say)
    has_advanced = False

    def poll() -> None:
        nonlocal has_advanced
        before = states[first]
        states.update({name: report() for name, report in reports.items() if states[name].code is None})
        has_advanced = states[first] != before
        if states[first].code is None and states[first].last_line != DONE:
            tell(states[first].last_line)

    def has_ended(_: None) -> bool:
        return all(state.code is not None for state in states.values())

    def has_failed() -> bool:
        return any(state.code for state in states.values())

    Retry(STALL_SECONDS, POLL_SECONDS, has_advanced=lambda: has_advanced).until(
        poll, lambda _: has_ended(None) or has_failed()
    )
    if has_failed():
        Retry(FAILURE_SECONDS, POLL_SECONDS).until(poll, has_ended)
        failures = (f"{name}: {printable(state.last_line, 400)}" for name, state in states.items() if state.code)
        raise CommandFailed("; ".join(failures))
    if not has_ended(None):
        raise CommandFailed(f"{first}: no progress for {STALL_SECONDS:g} s")
    return states
