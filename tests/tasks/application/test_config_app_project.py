"""What a `pyproject.toml` adds to a deployment, and when it adds nothing."""

from pathlib import Path

import pytest

from rmqcluster.errors import CommandFailed
from rmqcluster.tasks.application import app_project

PROJECT = '[project]\nname = "shop"\ndependencies = ["a>=1", "rmqcluster[tasks]>=0.8", "My_Lib"]\n'


def read(place, text, module="src/jobs.py", lines=()):
    (place / "src").mkdir()
    (place / module).touch()
    (place / "pyproject.toml").write_text(text)
    return app_project.read(place, [Path("pyproject.toml"), Path(module)], ["jobs"], lines, print)


@pytest.mark.parametrize(
    ("text", "lines"),
    [
        ("[tool.ruff]", []),
        ("[project", []),
        (PROJECT, ["."]),
        (PROJECT, [".[fast]"]),
        ('project.name="rmqcluster"', []),
    ],
)
def test_nothing_to_install(tmp_path, text, lines):
    assert read(tmp_path, text, lines=lines) is None


@pytest.mark.parametrize(
    ("more", "module", "is_built"),
    [("", "jobs.py", False), ("", "src/jobs.py", True), ("[build-system]", "jobs.py", True)],
)
def test_what_is_built(tmp_path, more, module, is_built):
    assert read(tmp_path, PROJECT + more, module).needs_build is is_built


def test_no_index_is_asked_for_what_it_may_have_from_a_stranger(tmp_path):
    pyproject, said = read(tmp_path, f'{PROJECT}[tool.uv.sources]\nmy-lib = {{path = "lib"}}'), []

    assert app_project.dependencies(pyproject, None, said.append, ["extra"]) == ["a>=1", "extra"]
    assert "my-lib has a source that only uv knows" in said[0]


def test_a_build_knows_the_dependencies_better(tmp_path):
    metadata = 'Name: shop\nRequires-Dist: b; os_name == "posix"\nRequires-Dist: c; extra == "dev"\n\nRequires-Dist: d'

    assert app_project.dependencies(read(tmp_path, PROJECT), metadata, print) == ['b; os_name == "posix"']


def without_a(lines):
    if "a" in lines:
        raise CommandFailed("failed\n  | there is no a")
    return lines


def test_a_flat_project_is_deployed_without_dependencies_that_fail(tmp_path):
    said = []

    assert app_project.install(read(tmp_path, PROJECT, "jobs.py"), ["b"], ["a"], without_a, said.append) == ["b"]
    assert said[1] == "  | there is no a"


def test_a_src_layout_needs_its_dependencies_unless_hashes_list_them(tmp_path):
    pyproject = read(tmp_path, PROJECT)

    assert app_project.install(pyproject, ["b --hash=x"], ["a"], without_a, print) == ["b --hash=x"]
    with pytest.raises(CommandFailed):
        app_project.install(pyproject, [], ["a"], without_a, print)
