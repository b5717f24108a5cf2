"""Runs the project `tests/examples/ledger`, and kills it at random."""

import os
import random
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

from psycopg.conninfo import conninfo_to_dict, make_conninfo

from rmqcluster.tasks.storage.database import connect
from tests.support.common import PATIENCE_SECONDS, child_process

ROOT = Path(__file__).parents[2]
PROJECT = ROOT / "tests/examples/ledger"


class Ledger:
    """The project, with a new database on the server of `admin_url`, and `task_url` as its task database."""

    def __init__(self, admin_url, task_url):
        with closing(connect(admin_url, "test")) as connection:
            connection.execute("drop database if exists ledger with (force)")
            connection.execute("create database ledger")
        self.url = make_conninfo(admin_url, dbname="ledger")
        address = conninfo_to_dict(self.url)
        self.variables = {f"DB_{key.upper().removeprefix('DB')}": value for key, value in address.items()}
        own = {"RMQCLUSTER_DATABASE_URL": task_url, "PYTHONPATH": str(ROOT), "PYTHONDONTWRITEBYTECODE": "1"}
        self.environment = os.environ | self.variables | own | {"DJANGO_SETTINGS_MODULE": "ledger.settings"}
        self.manage("migrate", "--run-syncdb")

    def python(self, *words):
        options = {"cwd": PROJECT, "env": self.environment, "timeout": PATIENCE_SECONDS}
        return subprocess.check_output([sys.executable, *words], text=True, **options)

    def manage(self, *words):
        return self.python("manage.py", *words)

    def column(self, query):
        with closing(connect(self.url, "test")) as connection:
            return sorted(row[0] for row in connection.execute(query))

    def kill_at_random(self, seed, kills):
        """Starts the project that many times, and kills it at some point of a transaction or of its commit hooks."""
        chance = random.Random(seed)
        for _ in range(kills):
            argv = [sys.executable, "manage.py", "place_orders", "--pause=0", f"--seed={chance.randrange(10**9)}"]
            with child_process(argv, cwd=PROJECT, env=self.environment, stdout=subprocess.PIPE) as process:
                for _ in range(chance.randrange(5, 20)):
                    assert process.stdout.readline(), "the project has ended by itself"
                time.sleep(chance.uniform(0, 0.03))  # chooses the moment, and waits for nothing
                process.kill()
                process.wait()
                process.stdout.close()
