"""A process inherits which signals are ignored and which are blocked. Tests must not depend on either."""

import atexit
import os
import signal

IGNORED_BY_PYTHON = {signal.SIGPIPE, signal.SIGXFSZ}  # `subprocess` resets these for the programs that it starts


def reset_signals(*, pass_on_nohup: bool = False) -> None:
    """Undo what `nohup`, a shell's `&` or a service manager left, for this process and the programs that it starts.

    A run under `nohup` still survives a hangup. With `pass_on_nohup` its children do too: they are runs themselves.
    """
    for number in signal.valid_signals() - IGNORED_BY_PYTHON - {signal.SIGHUP}:
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN and not pass_on_nohup:
        signal.signal(signal.SIGHUP, _carry_on)  # unlike SIG_IGN, a handler does not outlast exec
        signal.siginterrupt(signal.SIGHUP, False)
        os.register_at_fork(after_in_child=_drop_handler)
        atexit.register(signal.signal, signal.SIGHUP, signal.SIG_IGN)  # Python drops its handlers before it has ended
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


def _carry_on(_number: int, _frame: object) -> None:
    """The terminal has closed, and the run goes on."""


def _drop_handler() -> None:
    if signal.getsignal(signal.SIGHUP) is _carry_on:
        signal.signal(signal.SIGHUP, signal.SIG_DFL)
