"""The list of a stack's services names those that keep exiting."""

import pytest

from rmqcluster.deploy.swarm.deploy import report
from tests.deploy.swarm.stack_fakes import STACK, FakeEngine, task

EXIT = "task: non-zero exit (1)"


def listing(newest, ages, state="failed", **changes):
    engine = FakeEngine(lines=["loading", "Bad file format\x1b[2J"], ages=ages)
    ended = (task(key, wanted="shutdown", state=state, words=EXIT) for key in ("second", "first"))
    engine.start("redis", task("third", state=newest), *ended, **changes)
    return report.services_text(engine, STACK)


@pytest.mark.parametrize("newest", ["ready", "starting", "running"])
def test_it_is_named_with_its_last_words_whatever_its_newest_task_does(newest):
    _, heading, *words = listing(newest, {"first": 20, "second": 10, "third": 1}).splitlines()

    assert heading == f"redis KEEPS EXITING ({EXIT}). Its last words:"
    assert words[1].startswith("  | Bad file format")
    assert "\x1b" not in words[1]


@pytest.mark.parametrize(
    ("ages", "changes"),
    [
        pytest.param({"second": 10, "third": 1}, {}, id="one recent exit"),
        pytest.param({"first": 120, "second": 110, "third": 100}, {}, id="recovered"),
        pytest.param({"first": 20, "second": 10, "third": 1}, {"state": "shutdown"}, id="restarted by Swarm"),
        pytest.param({"first": 20, "second": 10, "third": 1}, {"state": "orphaned"}, id="lost hosts"),
        pytest.param({"first": 20, "second": 10, "third": 1}, {"replicas": 0}, id="scaled to zero"),
    ],
)
def test_other_ends_are_not_reported(ages, changes):
    assert "EXITING" not in listing("running", ages, **changes)
