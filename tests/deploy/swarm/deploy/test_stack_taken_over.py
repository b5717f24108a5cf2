"""The defaults of a new `.env` reach data that is older than it only with consent."""

import io
from pathlib import Path

import pytest

from rmqcluster.deploy.swarm.deploy import reclaim, refusals, taken_over, volume_edits
from rmqcluster.deploy.swarm.deploy.taken_over import FEATURE_FLAGS, MARKER
from rmqcluster.deploy.swarm.deploy.validation import Validated
from rmqcluster.deploy.swarm.engine import volume_files
from rmqcluster.deploy.swarm.project.init_choices import NO_PRODUCTION, PRODUCTION
from tests.deploy.swarm.deploy.up_rig import WholeSwarm, swarm  # noqa: F401
from tests.deploy.swarm.stack_places import edit
from tests.support.engine_server import Run


@pytest.fixture(autouse=True)
def answering_no(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))


@pytest.mark.parametrize(
    ("files", "settings", "is_asked"),
    [
        ({FEATURE_FLAGS}, PRODUCTION, True),
        ({FEATURE_FLAGS}, NO_PRODUCTION, False),
        ({FEATURE_FLAGS, MARKER}, PRODUCTION, False),
        (set(), PRODUCTION, False),
    ],
)
def test_only_another_brokers_volume_needs_consent(
    swarm: WholeSwarm,  # noqa: F811
    run: Run,
    monkeypatch: pytest.MonkeyPatch,
    files: set[str],
    settings: dict[str, str],
    is_asked: bool,
) -> None:
    edit(Path("compose.yml"), "\n  rabbitmq1_data:", "\n  rabbitmq1_data: {external: true, name: old}")
    monkeypatch.setattr(volume_edits, "check", lambda *_: Validated())
    monkeypatch.setattr(refusals, "_external_volumes", lambda *_: [])
    monkeypatch.setattr(volume_files, "read", lambda *given: b"content" if given[-1][0] in files else b"")

    _, out, err = run("up", **settings)

    assert (taken_over.QUESTION in out + err, swarm.changes == []) == (is_asked, is_asked)


def test_reclaimed_volumes_need_consent(swarm: WholeSwarm, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:  # noqa: F811
    monkeypatch.setattr(reclaim, "edits", lambda *_: ({}, []))

    code, out, err = run("up", "--reclaim-volumes", **PRODUCTION)

    assert (code, swarm.changes) == (1, [])
    assert "first set TLS=both" in out + err
    assert "first set it to none" in out + err
