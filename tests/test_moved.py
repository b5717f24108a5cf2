"""The import paths of earlier releases."""

import ast
import os
import pickle
import re
import subprocess
import sys
from importlib import import_module
from importlib.util import find_spec

import pytest

from rmqcluster import _moved
from rmqcluster.deploy.swarm import volumes
from rmqcluster.errors import ExitCode
from rmqcluster.operate.targets import request_earlier, requests
from rmqcluster.tasks import RetryIn
from tests.support import releases

RUN_BY_ALEMBIC = "rmqcluster.tasks.migrations.env"
IMPORT_ALL = """
import importlib, pathlib, sys
for line in pathlib.Path(sys.argv[1]).read_text().splitlines():
    path, *names = line.split()
    if "." in path:
        package, _, last = path.rpartition(".")
        child = getattr(__import__(package, fromlist=[last]), last)  # as `from package import last` does
        assert child is importlib.import_module(path), path
    module = importlib.import_module(path)
    assert module is sys.modules[module.__spec__.name] and module.__name__ == module.__spec__.name, path
    for name in names:
        if not hasattr(module, name):
            print(path, name)
ours = {module for name, module in sys.modules.items() if name.startswith("rmqcluster")}
assert len({module.__file__ for module in ours}) == len(ours), "a file was imported twice"
"""


def python(*arguments):
    return releases.python(releases.ROOT, os.environ, "-W", "error::ImportWarning", *arguments)


def public_definitions(file):
    kinds = (ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)
    return [node.name for node in ast.parse(file.read_text()).body if isinstance(node, kinds) and node.name[0] != "_"]


@pytest.mark.ci
def test_every_module_of_the_last_release_is_imported_once_and_has_its_classes_and_functions(tmp_path):
    release = releases.unpack("5bd46867", tmp_path / "release")
    modules = {
        ".".join(file.relative_to(release).with_suffix("").parts).removesuffix(".__init__"): public_definitions(file)
        for file in sorted((release / "rmqcluster").rglob("*.py"))
    }
    assert len(modules) > 750
    del modules[RUN_BY_ALEMBIC]
    assert find_spec(RUN_BY_ALEMBIC)
    listing = tmp_path / "modules"
    listing.write_text("\n".join(" ".join([path, *names]) for path, names in modules.items()))

    assert python("-c", IMPORT_ALL, str(listing)).splitlines() == []


@pytest.mark.ci
def test_the_programs_that_are_run_in_a_stacks_images_exist_in_the_last_release(tmp_path):
    """Until an update has ended, those images may be of that release."""
    release = releases.unpack("5bd46867", tmp_path / "release")
    sources = "".join(file.read_text() for file in (releases.ROOT / "rmqcluster/deploy/swarm").rglob("*.py"))
    spelled_out = re.findall(r'"python3", "-m", "(rmqcluster\.[\w.]+)"', sources)
    programs = [*spelled_out, volumes.MODULE, requests.MODULE, *request_earlier.MODULES.values()]

    assert spelled_out
    assert [name for name in programs if not (release / f"{name.replace('.', '/')}.py").is_file()] == []


def test_both_paths_give_the_same_module():
    for old, new in _moved.PATHS.items():
        package, _, name = old.rpartition(".")

        assert import_module(old) is import_module(new)
        assert getattr(import_module(package), name) is import_module(new)
        assert import_module(old).__spec__.name == new


def test_a_program_runs_by_its_old_name(tmp_path):
    command = [sys.executable, "-m", "rmqcluster.swarm.build_settings"]
    environment = os.environ | {"PYTHONPATH": str(releases.ROOT)}
    finished = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    assert finished.returncode == ExitCode.CONFIGURATION
    assert finished.stderr.startswith(f"build: {tmp_path}/compose.yml cannot be read")


def test_a_probe_for_an_old_path_finds_only_what_exists():
    assert find_spec("rmqcluster.config.app_env")
    assert find_spec("rmqcluster.config.no_such_module") is None
    with pytest.raises(ModuleNotFoundError, match=r"rmqcluster\.core\.no_such_module"):
        import_module("rmqcluster.core.no_such_module")


def test_a_class_is_unpickled_by_its_old_path():
    assert pickle.loads(b"crmqcluster.protocol.control\nRetryIn\n.") is RetryIn
    assert pickle.loads(pickle.dumps(RetryIn)) is RetryIn


def test_a_slot_loads_nothing_of_the_task_client():
    loaded = python("-c", "import sys, rmqcluster.tasks.worker.slot; print(*sys.modules)").split()

    parts = {name.split(".")[2] for name in loaded if name.startswith("rmqcluster.tasks.")}
    assert parts == {"application", "protocol", "worker"}
