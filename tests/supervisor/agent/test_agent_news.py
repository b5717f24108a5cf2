"""What a supervisor says of its decisions."""

from types import SimpleNamespace
from typing import Any

from rmqcluster.cluster.core.model import Decision, Policy
from rmqcluster.cluster.core.records import Identity
from rmqcluster.supervisor.agent.agent import Agent


def test_another_rule_that_says_the_same_is_no_news() -> None:
    """Looks at a broker that waits for hours come and go; a new state, and a new rule with other words, are told."""
    said: list[str] = []
    names = ("store", "worker", "prober", "volume", "broker", "commands", "long_acts")
    parts: Any = {name: SimpleNamespace(submit=None, ask_lost=None) for name in names}
    parts["journal"] = SimpleNamespace(say=lambda text, rule, **_kind: said.append(f"{rule} {text}"))
    parts["clock"] = SimpleNamespace(monotonic=lambda: 0.0)
    made = Agent(Identity("rabbit@a", "run of a"), Policy(), SimpleNamespace(**parts))  # type: ignore[arg-type]
    for rule, state, text in (
        (610, "booting", "it boots"),
        (609, "booting", "it boots"),
        (610, "booting", "it boots"),
        (610, "booting", "it boots; 1 not heard"),
        (605, "booting", "it is restarted"),
        (610, "booting", "it boots"),
        (610, "joining", "it boots"),
    ):
        made._say_change("member", Decision(rule, text, state=state))
    assert said == ["610 it boots", "605 it is restarted", "610 it boots", "610 it boots"]
