"""The named exceptions of rmqcluster and the process exit codes.

Every error says what happened, to what, and what to do next; `exit_code` is what the command line
returns if it is not handled. Exit codes follow sysexits where one fits.
"""

from enum import IntEnum


class ExitCode(IntEnum):
    """What every `rmqcluster` command may exit with."""

    OK = 0
    DEGRADED = 1  # degraded, or something was refused
    UNAVAILABLE = 2  # unavailable or unknown
    USAGE = 64
    UNREACHABLE = 69  # Redis or the broker not reachable in time
    TRY_AGAIN = 75  # busy: who, since when
    IDENTITY = 76  # foreign volume, duplicate instance, held
    CONFIGURATION = 78


class RmqclusterError(Exception):
    """Base of all expected errors; never raised itself."""

    exit_code: ExitCode = ExitCode.DEGRADED


class ConfigurationError(RmqclusterError):
    """A setting is wrong; nothing has been started."""

    exit_code = ExitCode.CONFIGURATION


class StoreUnavailable(RmqclusterError):
    """Redis did not give a timely, usable reply."""

    exit_code = ExitCode.UNREACHABLE
    fix = ""  # the advice that ends its message, if any


class StoreRefused(StoreUnavailable):
    """Redis answered, but only an operator can make it usable: a wrong login, a missing permission, cluster mode."""


class BrokerUnavailable(RmqclusterError):
    """A broker did not give a timely, usable reply; its state is unknown, not down."""

    exit_code = ExitCode.UNREACHABLE


class BrokerRefused(BrokerUnavailable):
    """The broker answered that our account is not valid, or that its API is elsewhere (HTTP 401, 403, 404)."""


class DiskUnavailable(RmqclusterError):
    """The data volume did not answer in time."""

    exit_code = ExitCode.TRY_AGAIN


class PlatformUnavailable(RmqclusterError):
    """What runs the members, such as Docker, did not give a usable answer."""

    exit_code = ExitCode.UNREACHABLE


class CommandFailed(RmqclusterError):
    """A broker command ended with an error, or was still running at its deadline (then `timed_out`)."""

    def __init__(self, message: str, *, timed_out: bool = False) -> None:
        super().__init__(message)
        self.timed_out = timed_out


class OperationRefused(RmqclusterError):
    """An operation was refused by a guard. Nothing was changed. `code` tells programs why."""

    def __init__(self, *args: object, code: str = "refused") -> None:
        super().__init__(*args)
        self.code = code


class WrongArgument(RmqclusterError):
    """What was typed names nothing that there is, or more than one thing."""

    exit_code = ExitCode.USAGE


class NotRunning(RmqclusterError):
    """What was started does not run, or not in time; the message has its last output."""

    exit_code = ExitCode.UNREACHABLE


class Busy(RmqclusterError):
    """Another process is at work on the same thing. Nothing was changed."""

    exit_code = ExitCode.TRY_AGAIN


class Stopped(RmqclusterError):
    """A stop was requested while there was nothing to stop yet."""

    exit_code = ExitCode.OK


class IdentityRefused(RmqclusterError):
    """This volume or name belongs to another live instance."""

    exit_code = ExitCode.IDENTITY
