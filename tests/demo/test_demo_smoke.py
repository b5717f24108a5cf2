"""An upgrade, a rotation, a restore and the switch to TLS, on one demo with tasks (`make test-smoke`).

It has TLS ports from the start, which saves one rolling restart. Longer tests beside this one use lived-in demos.
"""

from contextlib import ExitStack

import pytest
from robustness.traffic import counted, goes_on
from support import PATIENCE_SECONDS, rabbitmq_of
from test_demo_backup import THERE, api, furnish, of_the_shop
from test_demo_rotation import assert_rotated, secrets_of, with_password_file
from test_demo_tls import certificates_of, closes_plain_ports, ports, runs_a_task
from typed_demo import typed_demo

from rmqcluster.config.settings import TlsMode
from rmqcluster.demo import tasks
from rmqcluster.tasks.client import Tasks

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.smoke, pytest.mark.timeout(900)]
UP = ("demo", "up")


class SharedDemo(ExitStack):
    """The first test that runs forms it, so each can also run alone."""

    demo = None

    def get(self, series=None):
        self.demo = self.demo or self.enter_context(typed_demo(3, series, with_tasks=True, mode=TlsMode.BOTH))
        return self.demo


@pytest.fixture(scope="module")
def shared():
    with SharedDemo() as made:
        yield made


@pytest.fixture(autouse=True)
def logs(shared):
    """pytest shows them if the test has failed."""
    yield
    if shared.demo:
        shared.demo.print_logs()


def test_an_upgrade_to_khepri_loses_nothing(shared):
    old, new = rabbitmq_of("4.1").series, rabbitmq_of("4.2").series
    demo = shared.get(old)
    assert demo.series() == [old] * 3
    with counted(demo.servers()) as ledger:
        demo.run(*UP, "--rabbitmq", new, "--yes")
        assert demo.series() == [new] * 3
        goes_on(ledger)

        assert "khepri_db" in demo.run("--demo", "finalize", "--yes")
        assert demo.json("--demo", "finalize", "--plan")["pending"] == []


def test_all_secrets_rotate_and_the_old_ones_are_refused(shared, tmp_path):
    demo = shared.get()
    old, old_database = secrets_of(demo), tasks.url(demo.state)
    old_certificates = certificates_of(demo.state)
    with counted(with_password_file(demo)):
        demo.run("demo", "rotate", "--all", "--yes")
    assert old_certificates.isdisjoint(certificates_of(demo.state))
    assert_rotated(demo, old, old_database, tmp_path)


def test_a_restore_brings_back_what_was_deleted(shared):
    demo = shared.get()
    file = str(demo.top / "backup.zip")
    furnish(demo)
    before = of_the_shop(demo)
    with Tasks(tasks.database(demo.directory)) as submitter:
        greeting = submitter.wait(submitter.submit("hello", "Ada"), PATIENCE_SECONDS)
        demo.run("--demo", "backup", file)
        assert submitter.rows("delete from task where id = %s returning id", (greeting.task,))
    for path in (f"vhosts/{THERE}", "users/ada"):
        demo.home.api("DELETE", path)

    demo.run("--demo", "restore", file, "--yes")

    assert of_the_shop(demo) == before
    assert api(demo, "whoami", account=("ada", "of ada"))["name"] == "ada"
    with Tasks(tasks.database(demo.directory)) as submitter:
        assert submitter.outcome(greeting.task) == greeting
    demo.home.api("DELETE", f"vhosts/{THERE}")  # its queues of two replicas would not outlast a member's restart


def test_closing_the_plain_ports_loses_nothing(shared):
    demo = shared.get()
    assert ports(demo.state) == ({True}, {True})
    with counted(demo.servers()):
        closes_plain_ports(demo)
    runs_a_task(demo)
