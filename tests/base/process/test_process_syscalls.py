"""A Python that was built without the newer system calls."""

import os
import signal
import subprocess
from contextlib import ExitStack

import pytest

from rmqcluster.base.process import syscalls
from rmqcluster.base.process.pipes import Pipes


def test_a_child_is_watched_and_signalled_without_pythons_wrappers(monkeypatch):
    for module, name in ((os, "pidfd_open"), (os, "memfd_create"), (signal, "pidfd_send_signal")):
        monkeypatch.delattr(module, name, raising=False)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child, Pipes(child.pid) as pipes, ExitStack() as ends:
        assert pipes.sees_end
        for descriptor in (syscalls.memfd_create("test"), syscalls.pidfd_open(child.pid)):
            ends.callback(os.close, descriptor)
            assert not os.get_inheritable(descriptor)
        syscalls.pidfd_send_signal(descriptor, signal.SIGTERM)
        assert child.wait(60) == -signal.SIGTERM
        with pytest.raises(ProcessLookupError):
            syscalls.pidfd_send_signal(descriptor, signal.SIGTERM)
