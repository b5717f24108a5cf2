"""The worker's default handler adds only what the application's own handlers do not print."""

import subprocess
import sys

import pytest

PROGRAM = """
import logging, sys, django
from django.conf import settings
from rmqcluster.tasks.worker import warm
settings.configure(DEBUG={debug})
django.setup()
logging.getLogger("django").handlers[0].filters.insert(0, lambda _: sys.stderr.write("filtered"))
warm._log_by_default(logging)
logging.getLogger("django.request").warning("of Django")
logging.getLogger("shop").info("of the project")
"""


@pytest.mark.ci
@pytest.mark.parametrize("debug", [True, False])
def test_each_line_is_logged_once(debug):
    command = [sys.executable, "-c", PROGRAM.format(debug=debug)]
    log = subprocess.run(command, capture_output=True, text=True, check=True).stderr
    assert (log.count("of Django"), log.count("of the project"), log.count("filtered")) == (1, 1, 1)
