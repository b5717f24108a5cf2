"""However a run was started, the programs that its tests start get default signal handling."""

import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SECONDS = 120.0
SIGNALS = signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}
PROBE = """
import json, os, pathlib, signal, subprocess, sys

class HangsUpAtExit:
    def __del__(self, send=signal.raise_signal, number=int(signal.SIGHUP)):
        send(number)

def test_probe():
    sys.until_exit = HangsUpAtExit()
    status = subprocess.run(["cat", "/proc/self/status"], capture_output=True, text=True).stdout
    masks = dict(line.split(":") for line in status.splitlines() if line.startswith(("SigIgn", "SigBlk")))
    seen = {name: [n for n in signal.valid_signals() if int(mask, 16) >> n - 1 & 1] for name, mask in masks.items()}
    if not (child := os.fork()):
        signal.raise_signal(signal.SIGHUP)
        os._exit(0)
    seen["fork"] = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    try:
        signal.raise_signal(signal.SIGINT)
    except KeyboardInterrupt:
        seen["interrupted"] = True
    pathlib.Path(__file__).with_name("seen.json").write_text(json.dumps(seen))
    os.killpg(0, signal.SIGHUP)  # the run has a session of its own
"""
AS_IN_A_TERMINAL = {"SigIgn": [], "SigBlk": [], "fork": -signal.SIGHUP, "interrupted": True}
# The probe takes the place of the cluster.
WITH_TARGET = """
import sys, test_probe
from tests.failover.__main__ import TARGETS
from tests.{}.__main__ import main
TARGETS["demo"] = lambda say: sys.exit(test_probe.test_probe())
main()
"""
RUNS = {
    "pytest": ["-m", "pytest", "tests/fast"],
    "xdist": ["-m", "pytest", "-p", "xdist.plugin", "--numprocesses=1", "tests/fast"],
    "chaos": ["-c", WITH_TARGET.format("chaos")],
    "failover": ["-c", WITH_TARGET.format("failover")],
}


def run_probe(project, arguments, inherit):
    """The exit code of the run, which the probe ends with a hangup, and what the probe saw."""
    (project / "tests/fast").mkdir(parents=True)
    (project / "tests/fast/test_probe.py").write_text(PROBE)
    shutil.copy(ROOT / "tests/conftest.py", project)
    paths = os.pathsep.join(map(str, (ROOT, project / "tests/fast")))
    code = subprocess.run(
        [sys.executable, *arguments],
        cwd=project,
        env={**os.environ, "PYTHONPATH": paths, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        start_new_session=True,
        preexec_fn=inherit,
        timeout=SECONDS,
        check=False,
    ).returncode
    return code, json.loads((project / "tests/fast/seen.json").read_text())


def ignore_and_block_all():
    for number in SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)


@pytest.mark.ci
@pytest.mark.parametrize("run", RUNS)
def test_a_run_under_nohup_survives_a_hangup_and_its_programs_inherit_nothing(tmp_path, run):
    assert run_probe(tmp_path, RUNS[run], ignore_and_block_all) == (0, AS_IN_A_TERMINAL)


def test_without_nohup_a_hangup_ends_the_run(tmp_path):
    assert run_probe(tmp_path, RUNS["pytest"], None) == (-signal.SIGHUP, AS_IN_A_TERMINAL)
