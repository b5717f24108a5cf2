"""On the demo, a printed command works as printed."""

import os
import re
import subprocess
from pathlib import Path

import pytest

import rmqcluster
from rmqcluster.cli import hints
from rmqcluster.cli.main import MODULES

PACKAGE = Path(rmqcluster.__file__).parent
ADVICE = ("rmqcluster revive rmq2@localhost", "make status", "make demo-start NODE=2", "make demo TLS=1")


@pytest.fixture
def on_demo(monkeypatch):
    monkeypatch.delenv("DEMO_DIR", raising=False)
    token = hints.FOR_DEMO.set(True)
    yield
    hints.FOR_DEMO.reset(token)


@pytest.mark.parametrize(
    ("text", "printed"),
    [
        ("DO rmqcluster revive rmq2@localhost", "DO rmqcluster --demo revive rmq2@localhost"),
        ("`rmqcluster finalize`, or make finalize", "`rmqcluster --demo finalize`, or make finalize TARGET=demo"),
        ("rmqcluster did not found it; make its volume writable", None),
        ("on Swarm: rmqcluster swarm scale", None),
        ("rmqcluster --demo status; make demo-status", None),
    ],
)
@pytest.mark.usefixtures("on_demo")
def test_only_commands_are_changed(monkeypatch, text, printed):
    monkeypatch.setattr(hints.shutil, "which", lambda name: f"/usr/bin/{name}")
    monkeypatch.chdir(PACKAGE.parent)
    assert hints.hint(text) == (printed or text)


@pytest.mark.parametrize("advice", ADVICE)
@pytest.mark.usefixtures("on_demo")
def test_a_command_finds_the_program_and_the_demo_from_any_directory(monkeypatch, tmp_path, advice):
    """It gets as far as the demo's record, which is broken here so that nothing is started."""
    directory = tmp_path / "it's my demo"
    directory.mkdir()
    (directory / "state.json").write_text("[]")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", os.defpath)
    monkeypatch.setenv("DEMO_DIR", str(directory))
    printed = hints.hint(advice)
    assert hints.hint(printed) == printed

    done = subprocess.run(["sh", "-c", printed], env={"PATH": os.defpath}, capture_output=True, text=True, check=False)
    assert f"{directory}/state.json is invalid" in done.stderr


def test_every_command_that_a_message_names_is_known():
    named = set()
    for package in ("agent", "broker", "control", "core", "operate", "rollout", "rules", "status", "cli"):
        for file in (PACKAGE / package).rglob("*.py"):
            named |= set(re.findall(r"(?:: {1,2}|[Ss]ee |or |then |until )`?rmqcluster ([a-z-]+)", file.read_text()))
    assert named & MODULES.keys() - {"demo", "swarm"} <= set(hints.ADVISED)
    assert set(hints.ADVISED) <= MODULES.keys()
