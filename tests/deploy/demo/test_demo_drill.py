"""`drill` while the administrator's password changes, on a demo of one member."""

import json
import re
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager

import pytest

from rmqcluster.deploy.demo.state import HOST
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import PATIENCE_SECONDS, newest_series, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(600)]
DRILL = [
    *("env", "--default-signal=INT"),  # what is started in the background ignores the interrupt that ends it
    *(sys.executable, "-m", "rmqcluster", "drill", "--seconds", "600", "--queues", "1", "--publishers", "1"),
]


class Drill:
    def __init__(self, process, out, err):
        self._process, self.out, self.err = process, out.read_text, err.read_text

    def confirmed(self):
        return max(map(int, re.findall(r"(\d+) confirmed", self.out())), default=0)

    def end(self):
        self._process.send_signal(signal.SIGINT)
        return self._process.wait(PATIENCE_SECONDS)


@contextmanager
def drilling(demo, name, *options, **variables):
    out, err = demo.top / f"{name}.out", demo.top / f"{name}.err"
    with out.open("wb") as stdout, err.open("wb") as stderr:
        environment = demo.environment | variables
        process = subprocess.Popen([*DRILL, *options], env=environment, stdout=stdout, stderr=stderr)
    try:
        yield Drill(process, out, err)
    finally:
        process.kill()
        process.wait()
        print(f"--- {name}\n{out.read_text()}{err.read_text()}")


@pytest.mark.release
def test_a_drill_counts_through_a_rotation_or_says_what_is_unknown():
    with typed_demo(1, newest_series()) as demo, ExitStack() as drills:
        file = demo.state.secret_file("admin")
        place = {"RMQCLUSTER_SERVERS": f"amqp://{HOST}:{demo.state.node(1).amqp_port}"}
        fixed = {**place, "RMQCLUSTER_USER": "admin", "RMQCLUSTER_PASSWORD": file.read_text().strip()}
        refused_json = drills.enter_context(drilling(demo, "refused-json", "--json", **fixed))
        refused = drills.enter_context(drilling(demo, "refused", **fixed))
        following = [
            drills.enter_context(drilling(demo, "demo", "--demo")),
            drills.enter_context(drilling(demo, "file", **place, MQ_ADMIN_USER="admin", MQ_ADMIN_PASS_FILE=str(file))),
        ]
        wait_until(lambda: all(drill.confirmed() for drill in (refused, *following)), PATIENCE_SECONDS, "all publish")

        demo.run("--demo", "rotate", "MQ_ADMIN_PASS", "--yes")
        demo.run("--demo", "kill", "1")  # open connections would outlast the old password
        demo.run("--demo", "start", "1")

        assert (refused.end(), refused_json.end()) == (69, 69)
        assert int(re.search(r"^published +\d+ \(ok (\d+), ", refused.out(), re.M)[1]) >= refused.confirmed() > 0
        assert re.search(r"^lost +unknown$", refused.out(), re.M)
        assert "whether a message was lost is unknown" in refused.err()
        assert re.search(r"Delete the exchange admin\.drill-\w+ and the queues admin\.drill-\w+-0", refused.err())
        document = json.loads(refused_json.out())
        assert document["published"]["ok"] > 0
        assert [document[name] for name in ("delivered", "lost", "duplicated", "unexpected")] == [None] * 4

        before = {drill: drill.confirmed() for drill in following}
        wait_until(lambda: all(drill.confirmed() > before[drill] for drill in before), PATIENCE_SECONDS, "they go on")
        for drill in following:
            assert drill.end() == 0
            assert re.search(r"^lost +0$", drill.out(), re.M)
