"""The exceptions of rmqcluster, and the exit codes of its commands.

An error's message should say what happened, to what, and what to do next. `exit_code` is what the command line returns
if the error is not handled. Exit codes follow sysexits.h where one fits.
"""

from enum import IntEnum


class ExitCode(IntEnum):
    """The exit codes that any `rmqcluster` command may return."""

    OK = 0
    DEGRADED = 1  # the cluster is degraded, or something was refused
    UNAVAILABLE = 2  # the cluster is unavailable, or its state is unknown
    USAGE = 64
    UNREACHABLE = 69  # Redis or a broker could not be reached in time
    TRY_AGAIN = 75  # something else is in progress, or the data volume is slow to answer
    IDENTITY = 76  # the volume belongs to somebody else, the instance is a duplicate, or the node is held
    CONFIGURATION = 78


class RmqclusterError(Exception):
    """The base class of all expected errors. Only its subclasses are raised."""

    exit_code: ExitCode = ExitCode.DEGRADED


class ConfigurationError(RmqclusterError):
    """A setting, a file or the installation cannot be used as it is."""

    exit_code = ExitCode.CONFIGURATION


class StoreUnavailable(RmqclusterError):
    """Redis did not give a usable reply in time."""

    exit_code = ExitCode.UNREACHABLE
    fix = ""  # the advice that ends its message, if any


class StoreUnreachable(StoreUnavailable):
    """No connection to Redis could be made or kept, as when it does not run."""


class StoreRefused(StoreUnavailable):
    """Redis answered, but cannot be used until an operator acts.

    For example, the login is wrong, a permission is missing, or Redis runs in cluster mode.
    """


class BrokerUnavailable(RmqclusterError):
    """A broker did not give a usable reply in time. Its state is unknown: this does not prove that it is down."""

    exit_code = ExitCode.UNREACHABLE


class BrokerRefused(BrokerUnavailable):
    """A broker cannot be used with these settings.

    For example, there is no account that it accepts (HTTP 401, 403), its API is elsewhere (404), or TLS fails.
    """


class DiskUnavailable(RmqclusterError):
    """The data volume did not answer in time."""

    exit_code = ExitCode.TRY_AGAIN


class PlatformUnavailable(RmqclusterError):
    """The platform that runs the members, such as Docker, did not give a usable answer."""

    exit_code = ExitCode.UNREACHABLE


class CommandFailed(RmqclusterError):
    """A program, such as rabbitmqctl, or another step of a command failed.

    `timed_out` is set if the program was still running at its deadline.
    """

    def __init__(self, message: str, *, timed_out: bool = False) -> None:
        super().__init__(message)
        self.timed_out = timed_out


class TooLarge(CommandFailed):
    """An answer or a value is past a limit on its size. Trying again, or on another member, would not help."""


class OperationRefused(RmqclusterError):
    """A safety check refused an operation. `code` gives the reason in a form for programs.

    The refused step has changed nothing, but earlier steps of the same command may have.
    """

    def __init__(self, *args: object, code: str = "refused") -> None:
        super().__init__(*args)
        self.code = code


class WrongArgument(RmqclusterError):
    """An argument on the command line is invalid or ambiguous, or the command does not suit the chosen cluster."""

    exit_code = ExitCode.USAGE


class NotRunning(RmqclusterError):
    """Something that should be running is not, or did not start in time. The message may have its last output."""

    exit_code = ExitCode.UNREACHABLE


class MemberHeld(NotRunning):
    """A member was started, and waits for the operator."""

    exit_code = ExitCode.IDENTITY


class Busy(RmqclusterError):
    """Another process is working on the same thing, or the work is not finished yet. Trying again later may help."""

    exit_code = ExitCode.TRY_AGAIN


class Stopped(RmqclusterError):
    """A supervisor was asked to stop during its startup, before it had a broker to stop. It exits with success."""

    exit_code = ExitCode.OK


class IdentityRefused(RmqclusterError):
    """This volume or name is in use by another process, or the volume's data may belong to somebody else."""

    exit_code = ExitCode.IDENTITY
