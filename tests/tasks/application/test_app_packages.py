"""Which packages the workers get. The projects in `locked` have lock files that uv and Poetry wrote."""

import json
import re
import shutil
import tomllib
from pathlib import Path

import pytest

from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.application import app_code, app_files, app_packages, app_project
from tests.support.locked_projects import copy_locked

LOCKED = Path(__file__).with_name("locked")
TOOLS = ("uv", "poetry", "pylock")
PROJECT = '[project]\nname = "shop"\ndependencies = ["a>=1", "rmqcluster[tasks]>=0.8"]\n'
PYLOCK = 'lock-version = "1.0"\n[[packages]]\nname = "a"\n'
WHEEL = 'wheels = [{url = "https://index.example/a-1-py3-none-any.whl", hashes = {sha256 = "00"}}]\n'
OTHER_LOCKS = {
    "pdm.lock": '[[package]]\nname = "a"\nversion = "1"\n',
    "poetry.lock": '[[package]]\nname = "a"\nversion = "1"\n[metadata]\nlock-version = "2.0"',
    "Pipfile.lock": json.dumps({"default": {"a": {"hashes": ["sha256:00"], "version": "==1"}}}, indent=4),
}


def plan(source, python="3.11"):
    lines = app_files.requirements(source)
    lock = app_packages.lock_file(source, lines)
    pyproject = app_project.read(source, [], lines, is_locked=lock is not None)
    markers = {"python_version": python, "python_full_version": f"{python}.1"}
    return app_packages.plan(source, lock, lines, pyproject, None, lambda: markers, ["extra"])


def named(installation):
    return sorted(line.partition(" --hash")[0] for lines in installation.lists for line in lines)


def write(place, files):
    for name, text in files.items():
        (place / name).parent.mkdir(parents=True, exist_ok=True)
        (place / name).write_text(text)
    return place


def copied(tool, tmp_path):
    return copy_locked(LOCKED / tool, tmp_path / tool)


def edit(file, old, new):
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))


@pytest.mark.parametrize("tool", TOOLS)
@pytest.mark.parametrize(("python", "sqlparse"), [("3.11", "sqlparse==0.4.4"), ("3.13", "sqlparse==0.6.1")])
def test_workers_get_the_main_dependencies_for_their_python(tmp_path, tool, python, sqlparse):
    installation = plan(copied(tool, tmp_path), python)

    assert named(installation) == ["./lib", "click==8.1.8", "itsdangerous==2.2.0", "six==1.17.0", sqlparse]
    assert installation.is_locked
    assert [{line.count("--hash=sha256:") for line in lines} for lines in installation.lists] == [{2}, {0}]


@pytest.mark.parametrize("tool", ["uv", "poetry"])
def test_requirements_choose_an_extra(tmp_path, tool):
    assert "idna==3.22" in named(plan(write(copied(tool, tmp_path), {"requirements.txt": "-e .[more]"})))


@pytest.mark.parametrize("tool", TOOLS)
@pytest.mark.parametrize("new", ['"itsdangerous>=3"', '"itsdangerous>=2", "added"'])
def test_a_lock_that_is_out_of_date_is_refused(tmp_path, tool, new):
    edit(copied(tool, tmp_path) / "pyproject.toml", '"itsdangerous>=2"', new)
    with pytest.raises(ConfigurationError, match="is out of date"):
        plan(tmp_path / tool)


@pytest.mark.parametrize("tool", TOOLS)
def test_another_edit_does_not_outdate_a_lock(tmp_path, tool):
    edit(copied(tool, tmp_path) / "pyproject.toml", "[project]", '[project]\ndescription = "new"')
    assert plan(tmp_path / tool) == plan(copied(tool, tmp_path / "unedited"))


def test_uv_notices_a_change_in_a_local_package(tmp_path):
    edit(copied("uv", tmp_path) / "lib/pyproject.toml", "dependencies = []", 'dependencies = ["added"]')
    with pytest.raises(ConfigurationError, match=r"lib/pyproject\.toml has changed for added"):
        plan(tmp_path / "uv")


@pytest.mark.parametrize("tool", TOOLS)
def test_a_lock_for_another_python_is_refused(tool):
    with pytest.raises(ConfigurationError, match=r"is for Python >=3\.11, but the workers have Python 3\.10\.1"):
        plan(LOCKED / tool, "3.10")


def test_a_version_that_the_worker_cannot_run_on_is_refused(tmp_path):
    edit(copied("uv", tmp_path) / "uv.lock", 'version = "8.1.8"', 'version = "7.0"')
    with pytest.raises(ConfigurationError, match=r"has click 7\.0, but the worker .* needs click>=8\.1"):
        plan(tmp_path / "uv")


def test_the_workers_needs_are_those_of_the_package():
    top = Path(__file__).parents[3]
    declared = tomllib.loads((top / "pyproject.toml").read_text())["project"]["dependencies"]
    in_image = re.findall(r"^([\w-]+)==", (top / "requirements/image.txt").read_text(), re.M)

    assert list(app_files.WORKER_NEEDS) == [line for line in declared if line.partition(">")[0] in in_image]


@pytest.mark.parametrize("line", ["gunicorn", "click==8.1.7"])
def test_requirements_that_disagree_with_the_lock_are_refused(tmp_path, line):
    with pytest.raises(ConfigurationError, match=f"requirements.txt asks for {line}"):
        plan(write(copied("uv", tmp_path), {"requirements.txt": f"six==1.17.0\n{line}"}))


def test_two_locks_are_refused_unless_one_is_an_export(tmp_path):
    source = write(copied("uv", tmp_path), {"pylock.toml": PYLOCK})
    assert plan(source) == plan(copied("uv", tmp_path / "alone"))
    shutil.copy(LOCKED / "poetry/poetry.lock", source)
    with pytest.raises(ConfigurationError, match=r"has uv\.lock and poetry\.lock"):
        plan(source)


@pytest.mark.parametrize("name", OTHER_LOCKS)
def test_another_tools_lock_needs_a_current_export(tmp_path, name):
    for requirements in ("", "a", "a==2"):
        with pytest.raises(ConfigurationError, match=rf"{name} cannot be installed directly.* requirements\.txt$"):
            plan(write(tmp_path, {name: OTHER_LOCKS[name], "requirements.txt": requirements}))
    assert named(plan(write(tmp_path, {"requirements.txt": "A==1 --hash=sha256:00"}))) == ["A==1"]


@pytest.mark.parametrize("text", ["version = 2", "version = 1\n[[package]]", "[", "version = 1\npackage = 3"])
def test_a_damaged_lock_is_refused(tmp_path, text):
    with pytest.raises(ConfigurationError, match=r"uv\.lock is (damaged|not valid)"):
        plan(write(tmp_path, {"uv.lock": text}))


def test_a_member_of_a_workspace_uses_its_lock(tmp_path):
    source = copied("uv", tmp_path)
    assert named(plan(write(source / "lib", {"requirements.txt": ".[fast]"}))) == ["six==1.17.0"]
    assert not plan(write(source / "unrelated", {"pyproject.toml": PROJECT})).is_locked


def test_a_package_outside_the_project_is_refused(tmp_path):
    with pytest.raises(ConfigurationError, match="takes a from outside"):
        plan(write(tmp_path, {"pylock.toml": PYLOCK + 'directory = {path = "../a"}'}))


def test_a_repository_is_installed_at_its_locked_commit(tmp_path):
    project = PROJECT.replace(', "rmqcluster[tasks]>=0.8"', "")
    project += '[tool.uv.sources]\na = {git = "https://git.example/a", tag = "v1"}'
    lock = """version = 1
        [[package]]
        name = "a"
        version = "1"
        source = {git = "https://git.example/a?subdirectory=lib&tag=v1#c0ffee"}
        [[package]]
        name = "shop"
        source = {virtual = "."}
        dependencies = [{name = "a"}]
        metadata.requires-dist = [{name = "a", git = "https://git.example/a?subdirectory=lib&tag=v1"}]"""
    write(tmp_path, {"pyproject.toml": project, "uv.lock": lock})

    assert named(plan(tmp_path)) == ["a @ git+https://git.example/a@c0ffee#subdirectory=lib"]
    edit(tmp_path / "pyproject.toml", "v1", "v2")
    with pytest.raises(ConfigurationError, match="out of date"):
        plan(tmp_path)


@pytest.mark.parametrize(("files", "option"), [(WHEEL, "--extra-index-url"), ("", "--index-url")])
def test_a_private_index_gets_its_login_and_is_the_only_one_without_hashes(tmp_path, monkeypatch, files, option):
    index = '[[tool.uv.index]]\nname = "my-own"\nurl = "https://index.example/simple/"'
    lock = f'{PYLOCK}version = "1"\nindex = "https://index.example/simple"\n{files}'
    monkeypatch.setenv("UV_INDEX_MY_OWN_USERNAME", "me")
    monkeypatch.setenv("UV_INDEX_MY_OWN_PASSWORD", "p@ss")
    write(tmp_path, {"pyproject.toml": PROJECT + index, "pylock.toml": lock})

    assert named(plan(tmp_path)) == [f"{option} https://me:p%40ss@index.example/simple/", "a==1"]


@pytest.mark.parametrize("name", ["pyproject.toml", "uv.toml", "uv.lock", "lib/poetry.lock", "Pipfile", "pylock.toml"])
@pytest.mark.parametrize("login", ["me:password@", "token@"])
def test_an_installers_file_with_a_login_is_not_among_the_code(tmp_path, name, login):
    assert app_code.select(write(tmp_path, {name: f'url = "https://{login}index.example"'}), []).files == []
    harmless = 'a = "https://${TOKEN}@index.example"\nb = "git+https://git.example/a@v1"\nc = "ssh://git@git.example"'
    assert app_code.select(write(tmp_path, {name: harmless}), []).files == [Path(name)]


def test_rmqcluster_itself_is_never_installed(tmp_path):
    assert named(plan(write(tmp_path, {"pyproject.toml": PROJECT}))) == ["a>=1", "extra"]
    lock = f'{PYLOCK}version = "1"\n[[packages]]\nname = "rmqcluster"\ndirectory = {{path = "../rmqcluster"}}'
    assert named(plan(write(tmp_path, {"pylock.toml": lock}))) == ["a==1"]


def test_requirements_with_hashes_must_have_the_projects_dependencies(tmp_path):
    write(tmp_path, {"pyproject.toml": PROJECT})
    assert plan(write(tmp_path, {"requirements.txt": "a==1 --hash=x"})).lists == [["a==1 --hash=x"]]
    for line in ("b==1 --hash=x", "a==0.9 --hash=x"):
        with pytest.raises(ConfigurationError, match=r"out of date: pyproject\.toml requires a>=1"):
            plan(write(tmp_path, {"requirements.txt": line}))


@pytest.mark.parametrize(
    ("more", "line", "installed"),
    [
        ('[tool.uv.sources]\nA = {path = "lib"}', "./lib", ["./lib", "extra"]),
        ('[[tool.uv.index]]\nurl = "https://own.example"', "-i own", ["-i own", "a>=1", "extra"]),
        ('[[tool.poetry.source]]\nurl = "https://own.example"', "-i own", ["-i own", "a>=1", "extra"]),
    ],
)
def test_pypi_is_not_asked_for_what_it_may_have_from_a_stranger(tmp_path, more, line, installed):
    with pytest.raises(ConfigurationError, match="Lock the project"):
        plan(write(tmp_path, {"pyproject.toml": PROJECT + more, "requirements.txt": "pandas"}))
    assert named(plan(write(tmp_path, {"requirements.txt": line}))) == installed
