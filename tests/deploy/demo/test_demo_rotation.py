"""Secrets change while real brokers serve."""

import pytest

from tests.support.clusters.demo_checks import Secrets
from tests.support.clusters.typed_demo import lived_in_demo, typed_demo
from tests.support.common import PATIENCE_SECONDS, newest_series, wait_until
from tests.support.drivers.traffic import counted, goes_on

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(1800)]


def test_a_rotation_continues_after_kills_of_the_command_and_a_member():
    with lived_in_demo(3, newest_series(), with_tasks=True) as demo, counted(demo.servers()):
        old = Secrets(demo.state)
        demo.run("--demo", "kill", "2")
        assert "rmq2 does not" in demo.run("--demo", "rotate", "--all", code=1)
        demo.run("--demo", "start", "2")
        plan = demo.run("--demo", "rotate", "--all", "--plan")
        for name in ("RABBITMQ_ERLANG_COOKIE", "POSTGRES_PASS", "POSTGRES_APP_PASS"):
            assert f"{name}: changed" in plan
        assert not demo.state.next_secret_file("cookie").exists()

        with demo.killed_when(lambda said: "step 3 of" in said, "--demo", "rotate", "--all"):
            new_cookie = demo.state.next_secret_file("cookie").read_text().strip()
        # It crashes with the old cookie in its settings, and the new one in use.
        stale = next(one for one in demo.state.nodes if one.is_up)
        demo.run("--demo", "kill", str(stale.number))
        demo.run("--demo", "start", str(stale.number))
        assert "continuing" in demo.run("--demo", "rotate", "--all")

        assert Secrets(demo.state).values["cookie"] == new_cookie
        old.assert_replaced(demo.state)
        assert "unsigned" not in demo.run("--demo", "history")
        wait_until(lambda: demo.json("--demo", "status")["verdict"] == "healthy", PATIENCE_SECONDS, "it is healthy")
        assert "Hello, Ada" in demo.run("--demo", "task", "submit", "hello", "--payload", "Ada", "--wait")
        assert demo.json("--demo", "up", "--plan")["steps"] == []


def assert_one_lease(events):
    """A member that could not verify the holder's lease would take another before the holder restarts."""
    holder, taken = None, 0
    for one in events:
        if one["kind"] == "TakeLease":
            assert holder is None, f"{one['actor']} took the lease while {holder} had it"
            holder, taken = one["actor"], taken + 1
        elif one["actor"] == holder and one["kind"] == "begin" and one["text"].startswith(f"drain {holder}"):
            holder = None  # its release may be recorded just after the next holder's event
    assert taken > 1  # the first holder has restarted, too


def test_five_cookie_rotations_in_a_row_lose_nothing():
    with typed_demo(3, newest_series()) as demo, counted(demo.servers()) as ledger:
        cookies = {Secrets(demo.state).values["cookie"]}
        for _ in range(5):
            demo.run("--demo", "rotate", "cookie")
            cookies.add(Secrets(demo.state).values["cookie"])
            goes_on(ledger)
            assert_one_lease(demo.json("--demo", "history", "--count", "1000"))
        assert len(cookies) == 6
        assert "unsigned" not in demo.run("--demo", "history", "--count", "1000")
