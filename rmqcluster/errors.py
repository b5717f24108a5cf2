"""The exceptions of rmqcluster, and the exit codes of its commands.

Every error's message says what happened, to what, and what to do next. `exit_code` is what the command line returns if
the error is not handled. Exit codes follow sysexits.h where one fits.
"""

from enum import IntEnum


class ExitCode(IntEnum):
    """The exit codes that any `rmqcluster` command may return."""

    OK = 0
    DEGRADED = 1  # the cluster is degraded, or something was refused
    UNAVAILABLE = 2  # the cluster is unavailable, or its state is unknown
    USAGE = 64
    UNREACHABLE = 69  # Redis or a broker could not be reached in time
    TRY_AGAIN = 75  # something else is in progress; the message says who started it, and when
    IDENTITY = 76  # the volume belongs to somebody else, the instance is a duplicate, or the node is held
    CONFIGURATION = 78


class RmqclusterError(Exception):
    """The base class of all expected errors. Only its subclasses are raised."""

    exit_code: ExitCode = ExitCode.DEGRADED


class ConfigurationError(RmqclusterError):
    """A setting is invalid, so nothing has been started."""

    exit_code = ExitCode.CONFIGURATION


class StoreUnavailable(RmqclusterError):
    """Redis did not give a usable reply in time."""

    exit_code = ExitCode.UNREACHABLE
    fix = ""  # the advice that ends its message, if any


class StoreRefused(StoreUnavailable):
    """Redis answered, but cannot be used until an operator acts.

    The login is wrong, a permission is missing, or Redis runs in cluster mode.
    """


class BrokerUnavailable(RmqclusterError):
    """A broker did not give a usable reply in time. Its state is unknown: this does not prove that it is down."""

    exit_code = ExitCode.UNREACHABLE


class BrokerRefused(BrokerUnavailable):
    """The broker answered that our account is not valid, or that its API is elsewhere (HTTP 401, 403, 404)."""


class DiskUnavailable(RmqclusterError):
    """The data volume did not answer in time."""

    exit_code = ExitCode.TRY_AGAIN


class PlatformUnavailable(RmqclusterError):
    """The platform that runs the members, such as Docker, did not give a usable answer."""

    exit_code = ExitCode.UNREACHABLE


class CommandFailed(RmqclusterError):
    """A broker command ended with an error, or was still running at its deadline, in which case `timed_out` is set."""

    def __init__(self, message: str, *, timed_out: bool = False) -> None:
        super().__init__(message)
        self.timed_out = timed_out


class OperationRefused(RmqclusterError):
    """A safety check refused an operation, and nothing was changed. `code` gives the reason in a form for programs."""

    def __init__(self, *args: object, code: str = "refused") -> None:
        super().__init__(*args)
        self.code = code


class WrongArgument(RmqclusterError):
    """An argument on the command line matches nothing that exists, or is ambiguous."""

    exit_code = ExitCode.USAGE


class NotRunning(RmqclusterError):
    """Something that should be running is not, or did not start in time. The message may have its last output."""

    exit_code = ExitCode.UNREACHABLE


class Busy(RmqclusterError):
    """Another process is working on the same thing. Nothing was changed."""

    exit_code = ExitCode.TRY_AGAIN


class Stopped(RmqclusterError):
    """A supervisor was asked to stop during its startup, before it had a broker to stop. It exits with success."""

    exit_code = ExitCode.OK


class IdentityRefused(RmqclusterError):
    """This volume or name belongs to another live instance."""

    exit_code = ExitCode.IDENTITY
