"""The small records that earlier releases wrote are still understood. A damaged one is ignored without an error,
so each test shows that the record has an effect.
"""

import os
import re
import subprocess
import sys
import sysconfig
from importlib import import_module
from importlib.util import find_spec
from types import SimpleNamespace

import pytest

from rmqcluster.backups import destination_check
from rmqcluster.broker.node.file_check import FileChecker
from rmqcluster.broker.node.files import DataVolume
from rmqcluster.cli.swarm.points import program
from rmqcluster.cluster.core.risks import DAY_SECONDS, Risk
from rmqcluster.destinations import piped
from rmqcluster.supervisor.notify.reminders import RISK_TOPICS, STEADY_SECONDS, Reminders
from rmqcluster.supervisor.run.notifier import RISKS_FILE
from tests.support import releases

pytestmark = pytest.mark.ci
NODE = "rabbit@a"
WAL = "00000007.wal"
WAL_CONTENT = b"RAWA\1" + b"entry" * 50
RECORD_PROGRESS = f"""
import pathlib, sys
from types import SimpleNamespace
from rmqcluster.broker.node.file_check import FileChecker
from rmqcluster.broker.node.files import DataVolume
volume = DataVolume(SimpleNamespace(node={NODE!r}, paths=SimpleNamespace(mnesia_base=pathlib.Path(sys.argv[1]))))
volume.raise_generation(1000)
FileChecker(volume).record()
"""
NOTIFIED_AT = 1_800_000_000
NOTIFY_RISKS = f"""
import pathlib, sys
from rmqcluster.supervisor.notify.reminders import RISK_TOPICS, Reminders
from rmqcluster.supervisor.run.notifier import RISKS_FILE
reminders = Reminders()
for topic in RISK_TOPICS:
    reminders.note_told(topic, {NOTIFIED_AT}, is_open=True)
pathlib.Path(sys.argv[1], RISKS_FILE).write_text(reminders.as_text())
print(*RISK_TOPICS)
"""
# With these, a command of 0.19.0 reaches its backup service. The changelog says that it has to be updated.
MOVED_PROGRAMS = {f"rmqcluster.operate.backup.points.{name}" for name in ("destination_check", "piped")}
JANITOR = "rmqcluster/broker/erlang/janitor/rmqcluster_janitor.erl"
MANDATE = "rmqcluster/broker/erlang/conversion/rmqcluster_mandate.erl"


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return releases.unpack(releases.PREVIOUS, tmp_path_factory.mktemp("release"))


@pytest.fixture(scope="module", params=[releases.RELEASE_0_18, releases.PREVIOUS])
def writer(request, tmp_path_factory):
    """A release whose files may be on a volume."""
    return releases.unpack(request.param, tmp_path_factory.mktemp("writer"))


def test_its_progress_shows_a_loss_and_is_continued(writer, tmp_path):
    wal = tmp_path / NODE / "quorum" / NODE / WAL
    wal.parent.mkdir(parents=True)
    wal.write_bytes(WAL_CONTENT)
    releases.python(writer, os.environ, "-c", RECORD_PROGRESS, str(tmp_path))
    volume = DataVolume(SimpleNamespace(node=NODE, paths=SimpleNamespace(mnesia_base=tmp_path)))

    def loss_with(content):
        wal.write_bytes(content)
        return FileChecker(volume).check(is_suspect=False).loss

    assert f"{WAL} has 100 bytes, but {len(WAL_CONTENT)} were synced" in loss_with(WAL_CONTENT[:100])
    assert f"{WAL} differs" in loss_with(WAL_CONTENT.upper())
    assert loss_with(WAL_CONTENT) == ""
    assert loss_with(WAL_CONTENT + b"more") == ""

    FileChecker(volume).record()

    assert loss_with(WAL_CONTENT + b"more") == ""
    assert f"but {len(WAL_CONTENT) + 4} were synced" in loss_with(WAL_CONTENT)


def test_its_notified_risks_are_not_repeated_early_and_get_their_all_clear(writer, tmp_path):
    topics = releases.python(writer, os.environ, "-c", NOTIFY_RISKS, str(tmp_path)).split()
    risk = Risk("it expires", "renew it", reminder_days=7)

    def is_news(topic, current_risk, days_later):
        reminders = Reminders((tmp_path / RISKS_FILE).read_text())
        unix_seconds = NOTIFIED_AT + days_later * DAY_SECONDS
        reminders.is_news(0, unix_seconds, topic, current_risk)
        return reminders.is_news(STEADY_SECONDS, unix_seconds, topic, current_risk)

    assert topics
    for topic in topics:
        assert topic in RISK_TOPICS
        assert not is_news(topic, risk, days_later=6)
        assert is_news(topic, risk, days_later=7)
        assert is_news(topic, None, days_later=1)


@pytest.mark.parametrize(
    "pattern",
    [r"^mark\(Node\) ->.*?\.$", r"^boot_of\(Pid\) ->.*?\.$", r"^    Boot = boot_of\(self\(\)\),.*?\.$"],
    ids=["path", "value", "writing"],
)
def test_its_janitor_marks_a_boot_as_ours_does(release, pattern):
    """During an update, our janitors read the marks of members that still run that release, and the reverse."""
    assert_same_code(release, JANITOR, pattern)


@pytest.mark.parametrize("function", ["withdraw", "write", "read", "newest", "read_here", "path"])
def test_its_withdrawn_mandate_is_stored_and_read_as_ours_is(release, function):
    assert_same_code(release, MANDATE, rf"^{function}\(.*?\.$")


def test_the_programs_that_it_runs_in_our_images_are_there(release):
    """They are only imported. Run as programs, they would act on this host's Docker engine."""
    sources = "".join(file.read_text() for file in (release / "rmqcluster").rglob("*.py"))
    names = set(re.findall(r'(?:"-m", |^MODULE = )"(rmqcluster\.[\w.]+)"', sources, re.MULTILINE))

    assert {"rmqcluster.operate.targets.requests", *MOVED_PROGRAMS} < names
    for name in names - MOVED_PROGRAMS:
        assert not hasattr(import_module(name), "__path__") or find_spec(f"{name}.__main__"), name


@pytest.mark.parametrize("is_released", [True, False])
def test_our_programs_for_the_backup_service_start_in_its_image_and_in_ours(release, is_released, tmp_path):
    def complaint(module, *arguments):
        root = release if is_released else releases.ROOT
        # An image has only its own release, so a development install of ours must not be found.
        path = os.pathsep.join([str(root), sysconfig.get_path("purelib")])
        argv = [sys.executable, "-S", *program(module)[1:], *arguments]
        environment = {"PYTHONPATH": path, "BACKUP_TO": "nowhere", piped.TOKEN_VARIABLE: "token"}
        return subprocess.run(argv, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False).stderr

    assert complaint(destination_check.MODULE).startswith("BACKUP_TO must be")
    assert complaint(piped.MODULE, "listen", str(tmp_path), "no-port").startswith("invalid literal for int()")


def assert_same_code(release, file, pattern):
    [theirs] = re.findall(pattern, (release / file).read_text(), re.MULTILINE | re.DOTALL)
    [ours] = re.findall(pattern, (releases.ROOT / file).read_text(), re.MULTILINE | re.DOTALL)

    assert ours.split() == theirs.split()
