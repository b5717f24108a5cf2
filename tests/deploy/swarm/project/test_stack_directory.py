"""A directory of the user's that takes the place of a checkout."""

import re
from pathlib import Path

import pytest

from rmqcluster.deploy.swarm.project import directory
from rmqcluster.deploy.swarm.project.wanted import Project
from tests.support.engine_server import Run

TOP = Path(__file__).parents[4]


def test_its_files_are_those_of_the_repository(run: Run, tmp_path: Path) -> None:
    """All that describes the stack, and an `.env` with secrets; together they are the same stack."""
    code, out, _ = run("init", "fog")
    place = Path("fog")
    written = {str(path.relative_to(place)) for path in place.rglob("*") if path.is_file()} - {".env", ".gitignore"}

    assert (code, written) == (0, set(directory.names()))
    assert all((place / name).read_bytes() == (TOP / name).read_bytes() for name in written)
    assert {"compose.monitoring.yml", "monitoring/alerts.yml"} <= written
    assert "fog/.env is written" in out
    variables = {"TASKS": "1", "PUBLISH": "1", "MQ_ADMIN_PASS": "x", "MQ_SCHEDULER_PASS": "x"}
    variables |= {f"MQ_NODE{n}_PASS": "x" for n in (1, 2, 3)}
    assert Project(place, variables).render() == Project(TOP, variables).render()


@pytest.mark.ci
def test_what_was_changed_is_kept_or_named(run: Run) -> None:
    """A second time nothing is overwritten, unless that is asked for; the secrets always stay."""
    run("init", ".")
    secrets = Path(".env").read_text()
    Path("redis.conf").write_text("maxmemory 1gb\n")
    Path("compose.yml").unlink()

    _, out, _ = run("init", ".")
    assert out.startswith("written to .: compose.yml\nkept, though this version has others: redis.conf (")
    assert Path("redis.conf").read_text() == "maxmemory 1gb\n"

    _, out, _ = run("init", "--overwrite", ".")
    assert out.startswith("overwritten: redis.conf\n")
    assert Path("redis.conf").read_bytes() == (TOP / "redis.conf").read_bytes()
    assert Path(".env").read_text() == secrets


def test_a_place_that_cannot_be_written_is_refused(run: Run) -> None:
    """One line says why."""
    Path("file").touch()
    code, _, err = run("init", "file/fog")

    assert code == 1
    assert err.startswith("rmqcluster: the files cannot be written: ")


@pytest.mark.ci
def test_the_image_is_built_from_the_installation(run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """What the Dockerfiles copy is in the context, with the variables of the `.env` that is here."""
    seen, tools = tmp_path / "seen", tmp_path / "tools"
    tools.mkdir()
    (tools / "docker").write_text(f'#!/bin/sh\nif [ "$1" = build ]; then cp -r . {seen}; fi\necho 1\n')
    (tools / "docker").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tools}:/usr/bin:/bin")
    Path(".env").write_text("IMAGE=mine:1\n")
    code, _, _ = run("build")

    assert code == 0
    for name in ("Dockerfile", "image/scheduler.Dockerfile"):
        for copied in re.findall(r"^COPY (?!--from)(.+) \S+$", (TOP / name).read_text(), re.M):
            assert all((seen / one).exists() for one in copied.split()), copied
