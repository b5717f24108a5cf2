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

BEFORE_THE_MOVE = "5bd46867"  # 0.14.0, the last release with the old paths
BEFORE_THE_RETIREMENT = "6c543570"


def python(*arguments):
    return releases.python(releases.ROOT, os.environ, "-W", "error::ImportWarning", *arguments)


def public_definitions(file):
    kinds = (ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)
    return [node.name for node in ast.parse(file.read_text()).body if isinstance(node, kinds) and node.name[0] != "_"]


def module_files(release):
    return {
        ".".join(file.relative_to(release).with_suffix("").parts).removesuffix(".__init__"): file
        for file in sorted((release / "rmqcluster").rglob("*.py"))
    }


@pytest.mark.ci
def test_the_programs_that_are_run_in_a_stacks_images_exist_before_the_move(tmp_path):
    """Until an update has ended, those images may be of that release. Later releases run them by the same paths."""
    release = releases.unpack(BEFORE_THE_MOVE, tmp_path / "release")
    sources = "".join(file.read_text() for file in (releases.ROOT / "rmqcluster/deploy/swarm").rglob("*.py"))
    spelled_out = re.findall(r'"python3", "-m", "(rmqcluster\.[\w.]+)"', sources)
    programs = [*spelled_out, volumes.MODULE, requests.MODULE, *request_earlier.MODULES.values()]

    assert spelled_out
    assert [name for name in programs if not (release / f"{name.replace('.', '/')}.py").is_file()] == []


def top_level_names(file):
    body = ast.parse(file.read_text()).body
    targets = [target for node in body if isinstance(node, ast.Assign) for target in node.targets]
    return {*public_definitions(file), *(target.id for target in targets if isinstance(target, ast.Name))}


@pytest.mark.ci
def test_each_retired_name_is_imported_from_the_module_that_released_it(tmp_path):
    files = module_files(releases.unpack(BEFORE_THE_RETIREMENT, tmp_path))
    reached = set()
    for path, retired_path in _moved.RETIRED_PATHS.items():
        module = import_module(path)
        for name in top_level_names(files[path]) - vars(module).keys():
            if not name.startswith("_"):
                assert getattr(module, name) is getattr(import_module(retired_path), name)
                reached.add(name)

    retired_files = (releases.ROOT / "rmqcluster/_retired").glob("*.py")
    assert set().union(*map(top_level_names, retired_files)) - reached == set()


def test_retired_names_are_loaded_only_when_one_is_asked_for():
    program = f"import sys, {', '.join(_moved.RETIRED_PATHS)}; print(*sys.modules)"

    assert "rmqcluster._retired" not in python("-c", program).split()
    assert python("-c", "from rmqcluster.core.actions import SetAside; print(SetAside.__name__)").split() == [
        "ArchiveData"
    ]


def test_an_unknown_name_is_reported_for_the_module_that_was_asked():
    with pytest.raises(AttributeError, match=r"'rmqcluster\.base\.steps' has no attribute 'nothing'"):
        _ = import_module("rmqcluster.base.steps").nothing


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
