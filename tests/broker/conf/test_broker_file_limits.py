"""A file within the size limit is judged quickly, whatever it holds.

The inputs are far larger, so that a reader that takes quadratic time does not end before pytest's timeout.
"""

import pytest

from rmqcluster.broker.conf import decided_keys, operator_conf, plugins
from rmqcluster.broker.definitions import mistakes as definition_mistakes

SIZE = 1_000_000
LINES = 100_000


@pytest.mark.parametrize(
    "pattern", ["[" * SIZE, "[" + "\\" * 61, "[[:" * (SIZE // 3)], ids=["open", "escapes", "names"]
)
def test_a_pattern_that_is_never_closed(pattern):
    policy = {"name": "p", "vhost": "/", "pattern": pattern, "definition": {"max-length": 1}}

    assert "give a regular expression" in next(definition_mistakes.mistakes({"policies": [policy]}))


def test_a_configuration_that_begins_with_a_rule_of_percent_signs(tmp_path):
    file = tmp_path / "rabbitmq"
    file.write_text("%" * 80 + "\nheartbeat = 5\n")
    assert not operator_conf.is_erlang(file)
    file.write_text("%" * 80 + "\n[].\n")
    assert operator_conf.is_erlang(file)


def test_many_lines_of_erlang_terms(tmp_path, monkeypatch):
    long_name = "x" * 15 * SIZE
    listed = plugins.listed_in(f"'{long_name}'," + "a,\n" * LINES + "b")
    assert (len(listed), listed["a"], listed["b"]) == (3, LINES, LINES + 1)
    text = f"%{long_name}\n" + "[{rabbit,[" + "{a,1},\n" * LINES + "{b,1}]}]."
    monkeypatch.setattr(decided_keys, "read_text", lambda _: text)
    assert list(decided_keys.terms(tmp_path / "advanced.config"))[-1] == (LINES + 2, "rabbit.b")
