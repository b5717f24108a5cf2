"""Tasks are found in Django's installed apps if no module is named."""

import subprocess
import sys
import tomllib
from contextlib import closing

import django
import pytest

from rmqcluster.deploy.swarm.images import app_context
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.errors import ConfigurationError, WrongArgument
from rmqcluster.tasks.application import app_modules
from rmqcluster.tasks.application.app_modules import SETTINGS_VARIABLE
from rmqcluster.tasks.worker.slots import Slots

pytestmark = pytest.mark.ci

MANAGE = "import os\nos.environ.setdefault('DJANGO_SETTINGS_MODULE', 'settings')\nraise SystemExit('it was run')\n"
DJANGO = f"from {'django_tasks' if django.VERSION < (6,) else 'django.tasks'} import task\n@task\ndef job(): pass\n"
FILES = {
    "project/manage.py": MANAGE,
    "project/settings.py": "INSTALLED_APPS = ['shop', 'empty', 'library', 'for_huey', 'django.contrib.sessions']\n"
    "TASKS = {'default': {'BACKEND': 'rmqcluster.django.TaskBackend'}}",
    "project/shop/tasks/__init__.py": "",
    "project/shop/tasks/mail.py": "from rmqcluster.tasks import task\n@task\ndef send(): pass",
    "project/shop/tasks/tests.py": "1 / 0",
    "project/shop/models.py": "from search import job\nfrom django.utils.functional import SimpleLazyObject\n"
    "lazy = SimpleLazyObject(lambda: 1 / 0)",
    "project/empty/tasks.py": "",
    "project/not_installed/tasks.py": DJANGO,
    "packages/library/tasks.py": DJANGO,
    "packages/for_huey/tasks.py": "import huey",
    "packages/search.py": DJANGO,
}


@pytest.fixture
def project(tmp_path, monkeypatch):
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "packages"))
    monkeypatch.delenv(SETTINGS_VARIABLE, raising=False)
    return tmp_path / "project"


def typed(*words):
    return subprocess.run([sys.executable, "-m", "rmqcluster", *words], capture_output=True, text=True, check=False)


def test_the_check_and_a_worker_find_the_same_tasks(project):
    done, expected = typed("task", "definitions", "print"), {"shop.tasks.mail:send", "library.tasks:job", "search:job"}
    assert "for_huey.tasks is left out" in done.stderr
    assert {table["function"] for table in tomllib.loads(done.stdout).values()} == expected, done.stderr
    with closing(Slots(1, "worker", project, print, app_modules.chosen((), project), in_place=True)) as slots:
        assert expected <= set(slots.functions)


@pytest.mark.parametrize(
    ("file", "text", "said"),
    [
        ("empty/tasks.py", "import huey", 'empty/tasks.py", line 1'),
        ("../packages/library/tasks.py", "import absent", "No module named 'absent'"),
        ("settings.py", "INSTALLED_APPS = ['library']", "have no task for rmqcluster"),
    ],
)
def test_what_would_leave_tasks_out_is_refused(project, file, text, said):
    (project / file).write_text(text)
    done = typed("task", "definitions", "print")
    assert (done.returncode, said in done.stderr) == (78, True), done.stderr


def test_a_worker_without_modules_or_executables_takes_the_project(project, monkeypatch):
    (project / "settings.py").write_text("1 / 0")
    monkeypatch.setenv("RMQCLUSTER_SERVERS", "amqp://worker:unused@127.0.0.1:1")  # it ends before it connects
    assert "django:settings cannot be imported" in typed("worker").stderr


@pytest.mark.parametrize(
    ("manage", "expected"),
    [
        (MANAGE, "settings"),
        ("def main():\n  environ['DJANGO_SETTINGS_MODULE'] = 'a.b'", "a.b"),
        (MANAGE + "if testing: os.environ['DJANGO_SETTINGS_MODULE'] = 'other'", ""),
        ("os.environ.setdefault('DJANGO_SETTINGS_MODULE', f'a.{stage}')", ""),
        ("# os.environ.setdefault('DJANGO_SETTINGS_MODULE', 'old')", ""),
        ("def (", ""),
    ],
)
def test_manage_py_counts_only_if_it_is_clear(tmp_path, manage, expected):
    (tmp_path / "manage.py").write_text(manage)
    assert app_modules.django_settings(tmp_path, {}) == expected


def test_a_stack_takes_the_file_then_its_last_settings_then_the_shell(project, capsys):
    def chosen(env_file=None, shell="", source="project", **variables):
        stack = Project(project.parent, variables)
        return app_context.django_project(stack, source, env_file, {SETTINGS_VARIABLE: shell}, print)

    (project / "vars").write_text(f"{SETTINGS_VARIABLE}=of_file")
    assert chosen("project/vars", "of_shell", WORKER_APP="django:last") == ("django:of_file",)
    assert chosen(None, "of_shell", WORKER_APP="django:last") == ("django:last",)
    assert capsys.readouterr().out.count("app -- django:of_shell") == 1
    assert chosen(None, "of_shell") == ("django:of_shell",)
    assert chosen(WORKER_APP="django:last") == ("django:last",)
    assert chosen(source=None, WORKER_APP_FROM="project") == ("django:settings",)
    with pytest.raises(WrongArgument, match="no module is named"):
        chosen(source=None)
    with pytest.raises(ConfigurationError, match="give the name of a module"):
        chosen(shell="two words")


def test_a_stack_does_not_guess_between_the_settings_of_manage_py_and_those_for_production(project):
    def chosen(shell="", **variables):
        stack = Project(project.parent, variables)
        return app_context.django_project(stack, "project", None, {SETTINGS_VARIABLE: shell}, print)

    (project / "manage.py").write_text(MANAGE.replace("'settings'", "'shop.dev'"))
    assert chosen() == ("django:shop.dev",)
    (project / "shop/production.py").touch()
    with pytest.raises(WrongArgument, match=r"django:shop\.production"):
        chosen()
    assert chosen("shop.dev") == chosen(WORKER_APP="django:shop.dev") == ("django:shop.dev",)
    (project / "manage.py").write_text(MANAGE.replace("'settings'", "'shop.production'"))
    assert chosen() == ("django:shop.production",)
