"""Two jobs of a Django project in alternation, against one alone: tasks of different definitions share no process."""

import os
import subprocess
import sys
import time
from collections.abc import Sequence
from itertools import cycle, islice
from pathlib import Path

import psycopg

from bench import task_queues
from bench.rivals import LIMIT_SECONDS, Say, laid_out, until
from bench.table import Row, middle, spread
from bench.task_queues import SLOTS
from rmqcluster.deploy.demo import app, tasks
from rmqcluster.deploy.demo.state import DemoState
from rmqcluster.tasks.client import Tasks

TASKS, TARGET = 400, 1.5
ALONE, ALTERNATING = ("count_users",), ("count_users", "count_groups")
SETTINGS = """
import os

from psycopg.conninfo import conninfo_to_dict

SECRET_KEY = "bench"
INSTALLED_APPS = [f"django.contrib.{name}" for name in ("auth", "contenttypes", "messages", "sessions")]
options = conninfo_to_dict(os.environ["SITE_DATABASE_URL"])
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}}
"""
JOBS = """
from django.contrib.auth.models import Group, User

from rmqcluster.tasks import task

@task
def count_users():
    return User.objects.count()

@task
def count_groups():
    return Group.objects.count()
"""


def measure(rounds: int, say: Say) -> list[Row]:
    """The rows of the report."""
    with laid_out() as cluster:
        cluster.form_supervised()
        names = "scheduler", "worker1"
        demo = tasks.start(cluster.demo, cluster.owner, say, names)
        project, env_file = _project(demo)
        demo = app.deploy(demo, cluster.owner, say, ["site_jobs"], project, names=names, env_file=env_file)
        alone, alternating = list[float](), list[float]()
        _seconds(demo, ALTERNATING, 4 * SLOTS)  # every slot is warm
        for _ in range(rounds):
            alone.append(_seconds(demo, ALONE, TASKS))
            alternating.append(_seconds(demo, ALTERNATING, TASKS))
            say(f"one job: {alone[-1]:.1f} s, two in alternation: {alternating[-1]:.1f} s")
    what = f"{TASKS:,} tasks in {SLOTS} slots, alternating between two jobs"
    ratio, against = middle(alternating) / middle(alone), f"all of one job: {spread(alone)}"
    return [Row(what, spread(alternating), against, f"{ratio:.2f}", f"≤ {TARGET:g}", ratio <= TARGET)]


def _project(demo: DemoState) -> tuple[Path, Path]:
    """Its directory and its variables; its tables exist."""
    project, env_file = demo.directory / "project", demo.directory / "site.env"
    project.mkdir()
    (project / "site_settings.py").write_text(SETTINGS)
    (project / "site_jobs.py").write_text(JOBS)
    variables = {"DJANGO_SETTINGS_MODULE": "site_settings", "SITE_DATABASE_URL": task_queues.database(demo, "site")}
    env_file.write_text("".join(f"{name}={value}\n" for name, value in variables.items()))
    migrate = [sys.executable, "-m", "django", "migrate", "--verbosity=0"]
    subprocess.run(migrate, cwd=project, env=os.environ | variables, check=True, timeout=LIMIT_SECONDS)
    return project, env_file


def _seconds(demo: DemoState, jobs: Sequence[str], count: int) -> float:
    """They are submitted in one transaction, so that only their runs are timed."""
    query = "select count(*) as done from task where id = any(%s::uuid[]) and state = 'succeeded'"
    with Tasks(tasks.url(demo), by="bench") as ours:
        with psycopg.connect(tasks.url(demo)) as connection:
            ids = [ours.submit(job, "{}", connection=connection) for job in islice(cycle(jobs), count)]
        began = time.monotonic()
        until(lambda: ours.rows(query, (ids,))[0]["done"] == count, "the results")
        return time.monotonic() - began
