"""`app` installs what a lock file says, or changes nothing. The packages are wheels that the tests make."""

# ruff: noqa: F811 - fixtures
import hashlib
import zipfile
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster.cli.main import run
from rmqcluster.deploy.demo import app, state, tasks
from rmqcluster.deploy.demo.state import DemoApp
from tests.deploy.demo.app_rig import idle  # noqa: F401 - a fixture

pytestmark = pytest.mark.ci

PYPROJECT = '[project]\nname = "shop"\nversion = "1"\ndependencies = ["first"]\n'
REPORT = "from space import first, second\nraise ValueError(f'has {first.VERSION} and {second.VERSION}')"
LOCK = """
lock-version = "1.0"
[[packages]]
name = "first"
version = "1"
wheels = [{{path = "wheels/first-1-py3-none-any.whl", hashes = {{sha256 = "{}"}}}}]
[[packages]]
name = "second"
archive = {{path = "wheels/second-1-py3-none-any.whl"}}
"""


def wheel(name, version, *metadata):
    """Make a wheel in `wheels`, with a module in the namespace package `space`, and return its hash."""
    path, info = Path(f"wheels/{name}-{version}-py3-none-any.whl"), f"{name}-{version}.dist-info"
    path.parent.mkdir(exist_ok=True)
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr(f"space/{name}.py", f"VERSION = {version}")
        fields = ["Metadata-Version: 2.1", f"Name: {name}", f"Version: {version}", *metadata]
        archive.writestr(f"{info}/METADATA", "\n".join(fields))
        archive.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any")
        archive.writestr(f"{info}/RECORD", "")
    return hashlib.sha256(path.read_bytes()).hexdigest()


@pytest.fixture
def hashes(idle):
    """A project without an index, and the hashes of the older of two versions of its packages."""
    Path("pyproject.toml").write_text(PYPROJECT)
    Path("requirements.txt").write_text("--no-index\n-f wheels\n")
    Path("jobs.py").write_text(REPORT)
    wheel("first", 2, "Requires-Dist: second")
    wheel("second", 2)
    return wheel("first", 1, "Requires-Dist: second"), wheel("second", 1)


def refusal(capsys):
    assert run(["--demo", "app", "jobs"]) != 0
    return capsys.readouterr().err


def require(*lines):
    with Path("requirements.txt").open("a") as file:
        print(*lines, sep="\n", file=file)


def test_the_locked_versions_are_installed(hashes, capsys):
    Path("pylock.toml").write_text(LOCK.format(hashes[0]))
    assert "has 1 and 1" in refusal(capsys)


def test_a_file_with_another_hash_is_not_installed(hashes, capsys):
    Path("pylock.toml").write_text(LOCK.format(hashes[1]))
    assert "DO NOT MATCH THE HASHES" in refusal(capsys)


def test_requirements_with_hashes_are_installed(hashes, capsys):
    require(f"first==1 --hash=sha256:{hashes[0]}", f"second==1 --hash=sha256:{hashes[1]}")
    assert "has 1 and 1" in refusal(capsys)


def test_a_pin_that_the_worker_cannot_run_on_is_refused(hashes, capsys):
    wheel("redis", 4)
    require("redis==4")
    assert "cannot be installed" in refusal(capsys)


def test_a_flat_project_whose_dependencies_fail_is_not_deployed(idle, capsys):
    Path("pyproject.toml").write_text(PYPROJECT)
    Path("requirements.txt").write_text("--no-index")
    Path("jobs.py").write_text("raise ValueError('went on')")

    assert "cannot be installed. Nothing was changed" in refusal(capsys)
    assert state.load(idle.directory) == idle


@pytest.mark.parametrize("line", ["-e ./lib", "lib/[fast] ; os_name == 'posix'"])
def test_a_local_package_is_built_without_what_git_ignores(idle, capsys, line):
    Path("lib").mkdir()
    Path("lib/pyproject.toml").write_text('[build-system]\nrequires = []\nbuild-backend = "b"\nbackend-path = ["."]')
    Path("lib/b.py").write_text("import os\nraise SystemExit(f'ignored file: {os.path.exists(\"ignored\")}')")
    Path("lib/ignored").touch()
    Path(".gitignore").write_text("ignored")
    require("--no-index", line)

    assert "ignored file: False" in refusal(capsys)


def test_only_the_first_deploy_after_an_update_lists_what_workers_would_lose(idle, capsys):
    earlier = DemoApp(("jobs",), "earlier", str(Path.cwd().resolve()), "")
    state.save(replace(idle, app=earlier))
    (code := tasks.code(idle, earlier)).mkdir(parents=True)
    for place in (code, Path()):
        (place / "local.py").touch()
    Path(".gitignore").write_text("local.py")
    Path("jobs.py").write_text("raise ValueError('went on')")

    assert "would lose:\n  local.py\n" in refusal(capsys)
    (code.parent / app.FOLLOWS_GIT).touch()
    assert "went on" in refusal(capsys)
