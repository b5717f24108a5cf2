"""What an installation without a checkout has: the wheel is complete, and the program in it works."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

TOP = Path(__file__).parent.parent
SOURCE, SITE = "source", "site"


@pytest.fixture(scope="module")
def place(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A copy of the package with its links resolved, and the wheel that is built from it, unpacked as pip does it."""
    place = tmp_path_factory.mktemp("wheel")
    shutil.copytree(TOP / "rmqcluster", place / SOURCE / "rmqcluster", ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(TOP / name, place / SOURCE)
    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    build = [*pip, "wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", place, place / SOURCE]
    subprocess.run(build, check=True, timeout=120)
    subprocess.run([*pip, "install", "--no-deps", "--target", place / SITE, *place.glob("*.whl")], check=True)
    return place


def test_the_wheel_has_every_file_of_the_package(place: Path) -> None:
    """Also those that are links to files of the repository; what is executable stays so."""
    files = [path.relative_to(place / SOURCE) for path in (place / SOURCE / "rmqcluster").rglob("*") if path.is_file()]

    assert {Path("rmqcluster/assets", name) for name in (".env.example", "image/tasks/hello")} <= set(files)
    for name in files:
        ours, theirs = place / SOURCE / name, place / SITE / name
        assert theirs.read_bytes() == ours.read_bytes(), name
        assert os.access(theirs, os.X_OK) == os.access(ours, os.X_OK), name


def test_the_installed_program_names_commands_that_exist(place: Path, tmp_path: Path) -> None:
    """Without a Makefile, from an empty directory: it makes one for the stack, and says what works there."""
    argv = [sys.executable, "-m", "rmqcluster", "swarm", "init", "fog"]
    environment = {"PATH": f"{place / SITE / 'bin'}:{os.defpath}", "PYTHONPATH": str(place / SITE)}
    done = subprocess.run(argv, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=60, check=True)

    assert (tmp_path / "fog" / "compose.yml").read_bytes() == (TOP / "compose.yml").read_bytes()
    assert done.stdout.endswith("then: cd fog && rmqcluster build && rmqcluster up\n")


def test_without_the_extra_for_tasks_it_says_so() -> None:
    """PostgreSQL's driver is installed only for those who want tasks."""
    script = (
        "import sys; sys.modules['psycopg'] = None; from rmqcluster.cli.main import run; sys.exit(run(['scheduler']))"
    )
    done = subprocess.run(
        [sys.executable, "-c", script], cwd=TOP, capture_output=True, text=True, timeout=60, check=False
    )

    assert (done.returncode, done.stderr) == (
        78,
        "rmqcluster: the module psycopg is not here: tasks need rmqcluster[tasks]\n",
    )
