"""The scheduled task with which workers forward what a project's processes have left in its outbox.

Workers have the project's settings, and must be up for any task to run. So this needs no later request, no thread in a
web server that forks, and no process that the operator has to start. It is deployed with every project that installs
the app; see `rmqcluster.tasks.protocol.django_apps`.
"""

import re

from django.conf import settings

from rmqcluster.django import database, outbox
from rmqcluster.tasks import DoNotRetry, task

SHOWN_PROBLEMS = 10
_PROJECT = re.sub(r"[^A-Za-z0-9]", "_", (settings.SETTINGS_MODULE or "project").partition(".")[0])[:60]


def _forward() -> None:
    """Forward all entries, and fail if any needs the operator, so that it shows among the failed tasks."""
    if problems := outbox.forward_all(database.own_destination()):
        raise DoNotRetry("\n".join([*problems[:SHOWN_PROBLEMS], "See `manage.py forward_tasks`."]))


# A task goes to any worker that has a function of its name, and each project on a cluster has its own outbox.
_forward.__name__ = _forward.__qualname__ = f"forward_{_PROJECT}"
forward = task(name=f"rmqcluster-outbox-{_PROJECT}", schedule="* * * * *", overlap="skip", priority="high")(_forward)
