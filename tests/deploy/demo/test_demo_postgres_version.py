"""Which of several installed versions of PostgreSQL the demo runs."""

from pathlib import Path

import pytest

from rmqcluster.deploy.demo import tasks
from rmqcluster.errors import NotRunning


@pytest.fixture
def installed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a directory like Debian's, with several versions and nothing on PATH."""
    directory = tmp_path / "postgresql"
    for version in ("9.6", "15", "17", "old"):
        (directory / version / "bin").mkdir(parents=True)
        (directory / version / "bin" / "postgres").touch(0o755)
    monkeypatch.setattr(tasks, "POSTGRES_VERSIONS", directory)
    monkeypatch.setenv("PATH", str(tmp_path / "empty"))
    return directory


def test_the_newest_version_is_found_by_number(installed: Path) -> None:
    assert tasks._program("postgres") == str(installed / "17/bin/postgres")


@pytest.mark.parametrize(
    ("content", "expected"),
    [(b"15\n", "15"), (b"9.6\n", "9.6"), (b"16\n", "17"), (b"", "17"), (b"\xff\0", "17"), (None, "17")],
)
def test_existing_data_keeps_its_version_if_that_is_installed(
    installed: Path, tmp_path: Path, content: bytes | None, expected: str
) -> None:
    if content is not None:
        (tmp_path / "PG_VERSION").write_bytes(content)

    assert tasks._program("postgres", tmp_path) == str(installed / expected / "bin/postgres")


def test_the_users_path_comes_first(installed: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(installed / "15/bin"))

    assert tasks._program("postgres") == str(installed / "15/bin/postgres")


@pytest.mark.usefixtures("installed")
def test_a_missing_program_is_named() -> None:
    with pytest.raises(NotRunning, match="initdb is not installed"):
        tasks._program("initdb")
