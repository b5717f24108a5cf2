"""PostgreSQL's operator promotes a standby; nothing of ours is restarted."""

from contextlib import suppress

import pytest

from rmqcluster.deploy.demo import layout, tasks
from rmqcluster.tasks.client import Tasks
from rmqcluster.tasks.errors import DatabaseUnavailable
from tests.support.backup_rig import postgres
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow]


def eventually(act, what):
    """As an application does: it repeats a call that met no database."""

    def attempt():
        with suppress(DatabaseUnavailable):
            return act()

    return wait_until(attempt, PATIENCE_SECONDS, what)


def test_tasks_go_on_when_a_standby_is_promoted(monkeypatch):
    with typed_demo(1) as demo, postgres() as primary:
        primary.blank()
        with postgres(standby_of=primary.url) as standby:
            url = standby.url.replace("/tasks", f",127.0.0.1:{primary.port}/tasks")  # the standby comes first
            monkeypatch.setattr(tasks, "url", lambda _: url)
            running = tasks.start(demo.state, layout.find_owner(), print, ("scheduler", "worker1"))
            with Tasks(url) as submitter:
                first = submitter.wait(submitter.submit("hello", "Ada"), PATIENCE_SECONDS)
                finished = "select from task where state = 'succeeded'"
                wait_until(lambda: standby.query(f"select exists ({finished})")[0][0], 60, "it is on the standby")

                primary.control("--mode=immediate", "stop")
                with pytest.raises(DatabaseUnavailable):
                    submitter.submit("hello", "Bob", key="second")
                standby.control("promote")

                second = eventually(lambda: submitter.submit("hello", "Bob", key="second"), "it is submitted")
                assert submitter.wait(second, PATIENCE_SECONDS).output.startswith(b"Hello, Bob!")
                assert (submitter.outcome(first.task), submitter.loss()) == (first, "")
            assert running.tasks["scheduler"].is_up
