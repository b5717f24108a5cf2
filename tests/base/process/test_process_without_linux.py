"""The command line in an interpreter that lacks what macOS lacks."""

import subprocess
import sys
from pathlib import Path

import pytest

AS_ON_MACOS = """
import ctypes, os, select, signal, sys, sysconfig
import urllib.request  # which on macOS imports a module that only exists there

sysconfig.get_config_vars()  # read from a module that is named after the platform
ctypes.CDLL = lambda *_, **__: object()
for name in ("pidfd_open", "pipe2", "waitid", "setresuid", "setresgid", "getresuid", "sched_getaffinity"):
    vars(os).pop(name, None)  # conda's builds lack some already
vars(signal).pop("pidfd_send_signal", None)
del select.epoll
sys.platform = "darwin"
"""
MAIN = "from rmqcluster.__main__ import main; sys.exit(main())"
EVERY_HELP = """
from rmqcluster.__main__ import main
from rmqcluster.cli.jobs import MODULES
from rmqcluster.base.process.signals import Wakeup

for words in [[], *([name] for name in MODULES)]:
    sys.argv[1:] = [*words, "--help"]
    assert main() == 0, words
Wakeup().close()
"""


def run(script: str, directory: Path, *arguments: str) -> "subprocess.CompletedProcess[str]":
    argv = [sys.executable, "-c", AS_ON_MACOS + script, *arguments]
    return subprocess.run(argv, capture_output=True, text=True, timeout=120, cwd=directory)


@pytest.mark.ci
def test_every_command_loads_and_shows_its_help(tmp_path: Path) -> None:
    done = run(EVERY_HELP, tmp_path)

    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.ci
def test_a_stack_can_be_prepared(tmp_path: Path) -> None:
    assert run(MAIN, tmp_path, "init").returncode == 0
    assert (tmp_path / ".env").exists()


def test_a_stack_may_be_named_like_a_command_that_needs_linux(tmp_path: Path) -> None:
    assert run(MAIN, tmp_path, "--stack", "dev", "--version").returncode == 0


@pytest.mark.parametrize("words", [["--demo", "up"], ["entrypoint"], ["worker"], ["--demo", "scheduler"]])
def test_what_needs_linux_says_so(tmp_path: Path, words: list[str]) -> None:
    done = run(MAIN, tmp_path, *words)

    assert done.returncode == 78
    assert "needs Linux" in done.stderr
