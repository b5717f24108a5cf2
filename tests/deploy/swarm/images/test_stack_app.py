"""What goes into the image of `app`, and what the command refuses. tests/swarm builds and runs one."""

import tomllib
from pathlib import Path

import pytest

from rmqcluster.deploy.swarm.deploy import up
from rmqcluster.deploy.swarm.images import app_context
from rmqcluster.deploy.swarm.project.wanted import Project
from tests.deploy.swarm.stack_places import GIVEN, add, made

TOP = Path(__file__).parents[4]
# Stands in for the docker command: notes its arguments, keeps a build's context, and answers `run` from files.
DOCKER = """#!/bin/sh
here=$(dirname "$0")
echo "$*" | head -n 1 >>"$here/calls"
for last; do :; done
case "$*" in
  "build --tag rmqcluster-project:"*) cp -rp "$last" "$here/of-project"; test ! -e "$here/project-fails" ;;
  "build --tag rmqcluster-requirements:"*) cp -rp "$last" "$here/of-requirements"; test ! -e "$here/build-fails" ;;
  *--entrypoint=tar*) tar -c -f - -C "$here/opt" project ;;
  build*) cp -rp "$last" "$here/context"; test ! -e "$here/build-fails" ;;
  *alpine-release) test -e "$here/is-alpine" ;;
  *" print "*) cat >"$here/input"; cat "$here/out"; cat "$here/err" >&2; test ! -s "$here/err" ;;
esac
"""


def write(place, files):
    for name, text in files.items():
        (place / name).parent.mkdir(parents=True, exist_ok=True)
        (place / name).write_text(text)


def contexts(place, files, **variables):
    write(made(place), files)
    sources = app_context.gather(Project(place, GIVEN | {"TASKS": "1"} | variables), print)
    return sources.requirements(sources.lines), sources.code


def test_the_stacks_directory_may_be_the_codes(tmp_path):
    private = [".env", "prod", "tls/fog/ca.key", "keys/api_key", "own.key", "backup.zip", ".git/config", "v/pyvenv.cfg"]
    write(
        made(tmp_path),
        dict.fromkeys([*private, "v/lib.py", "licence", "vars", "production", "jobs.py", "shop/tls/x.py"], "A=1"),
    )
    add(tmp_path, secrets="own: {file: licence}", services="web: {image: web, env_file: vars}")
    variables = {"TASKS": "1", "ENV_FILE": "prod", "WORKER_SECRETS": "keys", "TLS_KEY": "own.key"}
    variables["WORKER_ENV_FILE"] = "production"
    sources = app_context.gather(Project(tmp_path, GIVEN | variables), print)

    assert (sources.lines, sorted(sources.code)) == ([], ["code/jobs.py", "code/shop/tls/x.py"])


def test_requirements_get_only_the_files_that_they_name(tmp_path):
    lines = "rmqcluster[tasks] @ git+https://example.invalid/r.git\n-f wheels\n-e ./lib[fast]\nb.whl\n-c pins.txt\n"
    files = dict.fromkeys(["app/wheels/a.whl", "app/lib/setup.py", "app/b.whl", "app/pins.txt", "app/jobs.py"], "")
    requirements, code = contexts(tmp_path, files | {"app/requirements.txt": lines}, WORKER_APP_FROM="app")

    assert sorted(requirements) == [
        *("lists/constraints-7.txt", "lists/requirements.txt"),
        *("project/b.whl", "project/lib/setup.py", "project/wheels/a.whl"),
    ]
    assert requirements["lists/requirements.txt"].decode().splitlines() == [
        *app_context.TASKS_EXTRA,
        *("-f wheels", "./lib[fast]", "b.whl", "-c constraints-7.txt"),
    ]
    assert "code/requirements.txt" not in code


def test_the_ignore_file_does_not_keep_requirements_from_being_installed(tmp_path):
    names = ["wheels/a.whl", "wheels/server.key", "lib/setup.py", "lib/local.py", "jobs.py"]
    files = dict.fromkeys(names, "") | {"requirements.txt": "-f wheels\n./lib\n-r more.txt", "more.txt": "a"}
    files[".dockerignore"] = "*.txt\nwheels\n**/local.py"
    requirements, code = contexts(tmp_path, files, WORKER_APP="jobs")

    assert requirements.pop("lists/requirements.txt") == b"-f wheels\n./lib\na\n"
    assert sorted(requirements) == ["project/lib/setup.py", "project/wheels/a.whl"]
    assert sorted(code) == ["code/jobs.py", "code/lib/setup.py"]


def test_a_file_with_hashes_gets_no_line_without(tmp_path):
    requirements, _ = contexts(tmp_path, {"requirements.txt": "rmqcluster[tasks]\npsycopg==3.3 --hash=sha256:00\n"})

    assert requirements == {"lists/requirements.txt": b"psycopg==3.3 --hash=sha256:00\n"}


def test_the_extra_is_that_of_the_package():
    extra = tomllib.loads((TOP / "pyproject.toml").read_text())["project"]["optional-dependencies"]["tasks"]

    assert list(app_context.TASKS_EXTRA) == [one for one in extra if not one.startswith("alembic")]


@pytest.fixture
def tools(server, run, tmp_path, monkeypatch):
    """In a stack's directory with `shop/jobs.py` beside it, on an engine that has all images."""
    place = tmp_path / "tools"
    write(place, {"docker": DOCKER, "out": '[resize]\nsecrets = ["api_key"]\n', "err": "", "calls": ""})
    (place / "docker").chmod(0o755)
    monkeypatch.setenv("PATH", f"{place}:/usr/bin:/bin")
    monkeypatch.setenv("DOCKER_HOST", server.environment["DOCKER_HOST"])
    write(made(Path.cwd()), {"../shop/jobs.py": "", ".env": "".join(f"{k}={v}\n" for k, v in GIVEN.items())})
    Path("../shop/jobs.py").chmod(0o600)
    Path(".env").write_text(Path(".env").read_text() + "TASKS=1\n")
    for name in ("rmqcluster:latest", "rmqcluster-scheduler:latest"):
        server.answers[f"GET /images/{name}/json"] = (200, {"Id": "sha256:1"})
    monkeypatch.setattr(up, "check", lambda *_: None)

    def prepare(project, engine):
        project = project.having({"WORKER_IMAGE": "app", "SCHEDULER_IMAGE": "scheduler"})
        return up.Prepared(project, project, (), project.render())

    monkeypatch.setattr(up, "prepare", prepare)
    return place


def calls(tools):
    return [line.split()[0] for line in (tools / "calls").read_text().splitlines()]


def test_code_that_does_not_import_gets_no_name(tools, run):
    write(tools, {"err": "ModuleNotFoundError: No module named 'PIL'"})
    before = Path(".env").read_text()
    code, _, err = run("app", "jobs", "--from", "../shop")

    assert (code, calls(tools), Path(".env").read_text()) == (78, ["build", "run"], before)
    assert "  | ModuleNotFoundError: No module named 'PIL'" in err
    assert (tools / "context/code/jobs.py").stat().st_mode & 0o777 == 0o644


def test_the_image_gets_nothing_private(tools, run):
    write(Path("../shop"), {"server.key": "x", "secrets.toml": "x", "notes.txt": "", ".dockerignore": "notes.txt"})
    _, out, _ = run("app", "jobs", "--from", "../shop")

    assert [path.name for path in (tools / "context/code").iterdir()] == ["jobs.py"]
    assert "(private keys): server.key\nleft out (secrets): secrets.toml\nleft out (.dockerignore): notes.txt" in out


@pytest.mark.parametrize(
    ("base", "variables", "words"),
    [
        ("is-alpine", {}, "wheels: set RABBITMQ_VARIANT=ubuntu in .env"),
        ("is-alpine", {"RABBITMQ_BASE": "mine"}, "remove RABBITMQ_BASE and set RABBITMQ_VARIANT=ubuntu"),
        ("is-alpine", {"WORKER_IMAGE": "rmqcluster:latest"}, "Build the image of WORKER_IMAGE on the Ubuntu variant"),
        ("is-ubuntu", {}, "For a compiler"),
    ],
)
def test_a_failed_installation_gets_advice_for_its_base(tools, run, base, variables, words):
    write(tools, {base: "", "build-fails": ""})
    write(Path("../shop"), {"requirements.txt": "torch"})
    code, _, err = run("app", "jobs", "--from", "../shop", **variables)

    assert (code != 0, "musl" in err) == (True, base == "is-alpine")
    assert words in err


def test_it_is_pushed_and_a_missing_secret_stops_the_deployment(tools, run):
    before = Path(".env").read_text()
    code, _, err = run("app", "jobs", "--from", "../shop", REGISTRY="registry.example/shop/")

    assert (code, Path(".env").read_text()) == (78, before)
    assert "push -q registry.example/shop/rmqcluster-app:fog\n" in (tools / "calls").read_text()
    assert "the task resize needs the secret api_key" in err


@pytest.mark.parametrize(
    ("arguments", "variables", "words"),
    [
        (["jobs.py"], {}, "give the name of its module, jobs"),
        (["shop/jobs"], {}, "MODULE: give names of Python modules"),
        (["jobs", "--secrets", "../shop"], {}, "shop holds the code"),
        (["jobs"], {"WORKER_APP": "other"}, "WORKER_APP is set in the environment"),
        (["jobs"], {"TASKS": "no"}, "Set TASKS=1"),
        (["jobs"], {"WORKER_IMAGE": "mine:1"}, "this host has no image mine:1"),
    ],
)
def test_refusals_before_any_build(tools, run, arguments, variables, words):
    code, _, err = run("app", *arguments, "--from", "../shop", **variables)

    assert (code != 0, calls(tools)) == (True, [])
    assert words in err


def files_in(place):
    return sorted(str(path.relative_to(place)) for path in place.rglob("*") if path.is_file())


def test_the_check_gets_the_variables_as_its_input_and_the_image_does_not(tools, run):
    write(Path("../shop"), {"production": "KEY=canary-of-the-file"})
    write(tools, {"err": "ValueError: canary-of-the-file"})
    _, _, err = run("app", "jobs", "--from", "../shop", "--env-file", "../shop/production")

    assert (tools / "input").read_text() == "KEY=canary-of-the-file"
    assert (files_in(tools / "context/code"), "ValueError: ***" in err) == (["jobs.py"], True)
    assert "canary-of-the-file" not in err + (tools / "calls").read_text()


@pytest.mark.parametrize(
    ("outcome", "installed", "required"),
    [("builds", ["shop-1.dist-info/METADATA", "shop/built.py"], "b"), ("project-fails", ["shop/jobs.py"], "a")],
)
def test_a_src_layout_is_installed_with_its_dependencies(tools, run, outcome, installed, required):
    files = {"pyproject.toml": "project.dependencies = ['a']", "requirements.txt": "--no-index\nc"}
    write(Path("../shop"), files | {"src/shop/jobs.py": "", "src/shop/server.key": ""})
    write(tools / "opt/project", {"shop/built.py": "", "shop-1.dist-info/METADATA": "Requires-Dist: b"})
    write(tools, {outcome: ""})
    run("app", "shop.jobs", "--from", "../shop")

    assert files_in(tools / "of-project/code") == ["jobs.py", "pyproject.toml", "src/shop/jobs.py"]
    assert (tools / "of-project/lists/requirements.txt").read_text() == "--no-index\n"
    assert (tools / "of-requirements/lists/requirements.txt").read_text().split() == ["--no-index", "c", required]
    assert files_in(tools / "context/project") == installed
