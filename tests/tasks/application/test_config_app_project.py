"""What a `pyproject.toml` adds to a deployment, and when it adds nothing."""

import pytest

from rmqcluster.errors import CommandFailed, ConfigurationError
from rmqcluster.tasks.application import app_project

PROJECT = '[project]\nname = "shop"\ndependencies = ["a>=1", "rmqcluster[tasks]>=0.8", "My_Lib"]\n'


def read(place, text, module="src/jobs.py", lines=()):
    (place / "src").mkdir()
    (place / module).touch()
    (place / "pyproject.toml").write_text(text)
    return app_project.read(place, ["jobs"], lines)


@pytest.mark.parametrize(
    ("text", "lines"),
    [
        ("[tool.ruff]", []),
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


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("[project", "is not valid TOML"),
        ("[build-system]\n[tool.poetry]\npackage-mode = false\ndependencies.a = '^1'", "poetry lock"),
    ],
)
def test_dependencies_that_cannot_be_read_are_refused(tmp_path, text, words):
    with pytest.raises(ConfigurationError, match=words):
        read(tmp_path, text)


def test_a_build_knows_the_dependencies_better(tmp_path):
    metadata = 'Name: shop\nRequires-Dist: b; os_name == "posix"\nRequires-Dist: c; extra == "dev"\n\nRequires-Dist: d'

    assert app_project.dependencies(read(tmp_path, PROJECT), metadata) == ['b; os_name == "posix"']


def failing_build():
    raise CommandFailed("there is no backend")


@pytest.mark.parametrize(
    "text", ["project.dynamic = ['dependencies']", "[build-system]\n[tool.poetry.dependencies]\na = '^1'"]
)
def test_a_failed_build_fails_the_deploy_if_only_it_knows_the_dependencies(tmp_path, text):
    with pytest.raises(CommandFailed, match="its dependencies are unknown"):
        app_project.metadata_of_build(read(tmp_path, text), failing_build, print)
    listed = app_project.read(tmp_path, ["jobs"], ["a==1"])
    assert app_project.metadata_of_build(listed, failing_build, print) is None
