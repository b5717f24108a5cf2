"""Changes of images that are refused, through an engine that answers; and the guard in PostgreSQL's container."""

# ruff: noqa: F811 - fixtures
import subprocess
from pathlib import Path

import pytest

from rmqcluster.deploy.swarm.images import image_changes, image_facts
from tests.deploy.swarm.images.manager_rig import (
    HOME,
    Manager,
    manager,  # noqa: F401 - a fixture
)
from tests.deploy.swarm.stack_fakes import service
from tests.support.common import PATIENCE_SECONDS


def test_an_image_is_probed_once_and_leaves_no_container(manager: Manager) -> None:
    for _ in range(2):
        facts = image_facts.inspect(manager.engine, "sha256:4.1-standin")

    assert facts == image_facts.ImageFacts(rabbitmq_version="4.1.3", uid=999, is_standin=True)
    assert manager.server.changes.count("POST /containers/create") == 1
    assert manager.server.changes[-1] == "DELETE /containers/p"
    assert image_facts.inspect(manager.engine, "sha256:absent") is None


@pytest.mark.ci
@pytest.mark.parametrize("from_label", [False, True])
@pytest.mark.parametrize(
    ("old", "new", "variables", "words"),
    [
        ("4.1", "4.2", {"RABBITMQ_SERIES": "4.2"}, ""),
        ("4.1", "4.2", {"RABBITMQ_BASE": "a-base"}, ""),
        ("4.1", "4.2-named", {}, ""),
        ("4.1", "4.2", {}, "names no series, which means 4.1"),
        ("4.1", "4.2", {"RABBITMQ_SERIES": "4.1"}, "asks for 4.1"),
        ("4.1", "4.1-debian", {}, "belongs to uid 100, and the new image runs as uid 999"),
        ("4.1", "4.1-debian", {"RABBITMQ_VARIANT": "ubuntu"}, "To stay, set RABBITMQ_VARIANT=alpine"),
        ("4.1-debian", "4.1", {}, "To stay, set RABBITMQ_VARIANT=ubuntu"),
        ("4.1", "4.1-debian", {"RABBITMQ_BASE": "a-base"}, "Set RABBITMQ_BASE to an image of the same variant"),
        ("4.1", "4.1-standin", {}, "Set RABBITMQ_BASE=rabbitmq:4.1 to stay"),
        ("4.1", "4.1-standin", {"RABBITMQ_BASE": "a-base"}, "belongs to uid 100"),
        ("4.1-standin", "4.1-debian", {}, "an official image would replace a stand-in"),
        ("4.1-standin", "4.1-debian", {"RABBITMQ_BASE": "a-base"}, ""),
        ("pg18", "pg18.1", {}, ""),
        ("pg18", "pg19", {}, "data of PostgreSQL 18, which PostgreSQL 19 cannot open"),
        ("pg19", "pg18", {}, "pg_dumpall"),
        ("pg18", "pg18-standin", {"POSTGRES_IMAGE": "x"}, f"would start empty in {HOME}/docker"),
        ("pg17", "pg18", {}, "loses it with its next restart"),
    ],
)
def test_a_change_of_a_running_service(
    manager: Manager, old: str, new: str, variables: dict[str, str], words: str, from_label: bool
) -> None:
    """A manager without the old image decides the same, by the service's label."""
    manager.runs(old, labelled=from_label)
    if from_label:
        manager.forget(old)
    said = manager.refusal(new, variables)

    assert words in said if words else said == ""


def test_an_old_image_that_is_unknown_is_not_taken_for_harmless(manager: Manager) -> None:
    manager.runs("pg18")
    manager.forget("pg18")

    assert "pull or load sha256:pg18 here" in manager.refusal("pg19")


def test_a_label_of_another_image_is_not_believed(manager: Manager) -> None:
    manager.runs("pg18", labelled=True)
    by_hand = service("postgres", image="sha256:pg19", labels=manager.services["postgres"].labels)

    assert image_facts.deployed(manager.engine, "fog", by_hand).postgres_major == 19


def test_data_below_an_anonymous_volume_is_refused_until_it_is_moved(manager: Manager) -> None:
    assert f"PGDATA: {HOME}/17/docker" in manager.refusal("pg17")
    assert manager.refusal("pg17", environment={"PGDATA": f"{HOME}/17/docker/"}) == ""
    assert manager.refusal("pg17", volumes=[{"type": "volume", "source": "data", "target": f"{HOME}/data"}]) == ""


def test_a_stack_that_is_down_is_judged_by_its_volume(manager: Manager) -> None:
    manager.has_volume("uid=70\n./18/docker=18\n")

    assert "data of PostgreSQL 18" in manager.refusal("pg19")
    assert "belongs to uid 70" in manager.refusal("4.1")
    assert manager.refusal("pg18") == ""
    elsewhere = {"labels": {"rmqcluster.role": "postgres"}, "placement": {"constraints": ["node.role == worker"]}}
    assert manager.refusal("pg19", deploy=elsewhere) == ""


def test_an_image_that_never_ran_can_be_taken_back(manager: Manager) -> None:
    manager.runs("pg19", state="failed")

    assert manager.refusal("pg18") == ""


@pytest.mark.parametrize(
    ("there", "starts"),
    [
        ([], True),
        (["19/docker"], True),
        (["18/docker", "19/docker"], True),
        (["docker.new"], True),
        (["18/docker.rmqcluster-first-start"], True),
        (["18/docker"], False),
        (["docker"], False),
        (["."], False),
    ],
)
def test_postgres_never_starts_empty_beside_a_database(tmp_path: Path, there: list[str], starts: bool) -> None:
    (tmp_path / "docker-entrypoint.sh").write_text('#!/bin/sh\necho started "$@"\n')
    (tmp_path / "docker-entrypoint.sh").chmod(0o755)
    volume = tmp_path / "volume"
    for directory in there:
        (volume / directory).mkdir(parents=True)
        (volume / directory / "PG_VERSION").write_text("18\n")
    environment = {"PATH": f"{tmp_path}:/usr/bin:/bin", "POSTGRES_VOLUME": volume, "PGDATA": volume / "19/docker"}
    script = Path(__file__).parents[4] / "image/postgres-start.sh"
    done = subprocess.run(
        ["sh", script, "postgres"], env=environment, capture_output=True, text=True, timeout=PATIENCE_SECONDS
    )

    assert (done.returncode, done.stdout) == ((0, "started postgres\n") if starts else (78, ""))
    assert starts or "holds a database of PostgreSQL 18" in done.stderr


@pytest.mark.parametrize(
    ("version", "variables", "is_said"),
    [
        ("4.2.5", {"RABBITMQ_SERIES": "4.3"}, True),
        ("4.3.6", {"RABBITMQ_SERIES": "4.3"}, False),
        ("4.2.5", {"RABBITMQ_SERIES": "4.3", "RABBITMQ_BASE": "mine"}, False),
        ("4.2.5", {}, False),
        (None, {"RABBITMQ_SERIES": "4.3"}, False),
    ],
)
def test_a_series_that_was_raised_and_not_built(version: str | None, variables: dict[str, str], is_said: bool) -> None:
    assert any("rmqcluster build" in line for line in image_changes.other_series(version, variables)) is is_said


@pytest.mark.parametrize(
    ("base", "variables", "words"),
    [
        ("rabbitmq:4.3-management-alpine", {"RABBITMQ_VARIANT": "ubuntu"}, "asks for ubuntu"),
        ("rabbitmq:4.3-management", {}, "Set RABBITMQ_VARIANT=ubuntu"),
        ("rabbitmq:4.3-management", {"RABBITMQ_VARIANT": "ubuntu"}, ""),
        ("rabbitmq:4.3-management-alpine", {}, ""),
        ("rmqcluster/standin-rabbitmq:sid", {"RABBITMQ_VARIANT": "alpine"}, ""),
    ],
)
def test_a_variant_that_was_changed_and_not_built(base: str, variables: dict[str, str], words: str) -> None:
    said = "".join(image_changes.unbuilt(image_facts.ImageFacts(name=base, base_was_named=False), variables))

    assert words in said if words else said == ""
