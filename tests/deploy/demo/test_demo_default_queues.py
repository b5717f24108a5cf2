"""A demo that nobody has configured, with programs that nobody has configured."""

import shutil

import pytest

from tests.support.clusters.typed_demo import typed_demo
from tests.support.unconfigured_programs import run_unconfigured_programs


@pytest.mark.slow
@pytest.mark.broker
@pytest.mark.timeout(900)
def test_ordinary_programs_work_and_their_durable_queues_survive_a_wiped_member():
    with typed_demo(3) as demo:
        password = demo.state.secret_file("application").read_text().strip()
        url = f"amqp://app1:{password}@127.0.0.1:{demo.state.node(1).amqp_port}/app1"

        def wipe_the_first_member():
            demo.run("--demo", "kill", "1")
            for entry in (demo.state.node_directory(1) / "mnesia").iterdir():
                shutil.rmtree(entry) if entry.is_dir() else entry.unlink()
            demo.run("--demo", "start", "1")
            demo.run("--demo", "wait", "--whole")

        run_unconfigured_programs({"AMQP_URL": url, "CELERY_BROKER_URL": url}, wipe_the_first_member)
        assert demo.json("--demo", "up", "--plan")["differences"] == []
