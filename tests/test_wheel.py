"""What an installation without a checkout has: the wheel is complete, and the program in it works."""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from rmqcluster.base.process.procfs import read_file
from rmqcluster.deploy.demo import acts, state, tcp_ports
from tests.support.clusters.demo_checks import logs_with_bugs, print_logs, processes_of_rmqcluster

pytestmark = pytest.mark.ci

TOP = Path(__file__).parent.parent
SOURCE, SITE = "source", "site"
COMMAND_SECONDS = 600
# A line of a .pth file, which keeps the installed program within the ports of this run.
WITHIN_PORTS = "import rmqcluster.deploy.demo.tcp_ports as ports; ports.FIRST_PORT, ports.LAST_PORT = {}, {}\n"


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
    argv = [sys.executable, "-m", "rmqcluster", "init", "fog"]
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


def run_in(directory: Path, *argv: str | Path) -> str:
    """As in a user's shell, which knows neither the checkout nor its virtual environment."""
    environment = {name: value for name, value in os.environ.items() if name not in ("PYTHONPATH", "DEMO_DIR")}
    environment["PATH"] = os.pathsep.join(part for part in os.get_exec_path() if not Path(part).is_relative_to(TOP))
    done = subprocess.run(
        argv, cwd=directory, env=environment, input="", capture_output=True, text=True, timeout=COMMAND_SECONDS
    )
    assert done.returncode == 0, f"{argv}: {done.stdout}{done.stderr}"
    return done.stdout


@pytest.mark.release
@pytest.mark.broker
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("source", ["wheel", "git"])
def test_an_installation_outside_the_checkout_runs_the_demo(source: str) -> None:
    """Of the last commit, with the dependencies that pip chooses today and not those of the lock."""
    with TemporaryDirectory(prefix="rmqcluster-test-") as name:
        home = Path(name)
        home.chmod(0o755)
        program, demo = home / "venv/bin/rmqcluster", home / ".demo"
        url = TOP.as_uri().replace("file://", "git+file://localhost", 1)  # Debian 12's pip refuses one without a host
        if source == "wheel":
            run_in(home, TOP / "scripts/release.sh", "wheel", home)
            [url] = [wheel.as_uri() for wheel in home.glob("*.whl")]
        run_in(home, sys.executable, "-m", "venv", "venv")
        run_in(home, home / "venv/bin/pip", "install", f"rmqcluster[tasks] @ {url}")
        [packages] = home.glob("venv/lib/*/site-packages")
        (packages / "ports.pth").write_text(WITHIN_PORTS.format(tcp_ports.FIRST_PORT, tcp_ports.LAST_PORT))
        try:
            run_in(home, program, "--demo", "up", "--tasks", f"--nodes={3 if source == 'wheel' else 1}")
            assert "HEALTHY" in run_in(home, program, "--demo", "status")
            assert "Hello, Ada" in run_in(home, program, "--demo", "task", "submit", "hello", "--wait", "--payload=Ada")
            processes = processes_of_rmqcluster(state.load(demo))
            assert all(bytes(home / "venv") in read_file(process.pid, "cmdline") for process in processes)
            assert logs_with_bugs(demo) == []
            run_in(home, program, "--demo", "down", "--yes")
            assert [process for process in processes if process.is_alive()] == []
        except BaseException:
            print_logs(demo)
            raise
        finally:
            if acts.is_there(demo):
                acts.down(demo, print)
