"""A file within the size limit is judged quickly, whatever it holds."""

import time

import pytest

from rmqcluster.broker.conf import decided_keys, operator_conf, plugins
from rmqcluster.broker.definitions import mistakes as definition_mistakes

SIZE = 200_000


@pytest.fixture(autouse=True)
def _is_quick():
    began = time.process_time()
    yield
    assert time.process_time() - began < 3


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


def test_many_lines_of_erlang_terms(tmp_path):
    assert plugins.listed_in("a,\n" * SIZE + "b") == {"a": SIZE, "b": SIZE + 1}
    file = tmp_path / "advanced.config"
    file.write_text("[{rabbit,[" + "{a,1},\n" * (SIZE // 2) + "{b,1}]}].")
    assert list(decided_keys.terms(file))[-1] == (SIZE // 2 + 1, "rabbit.b")
