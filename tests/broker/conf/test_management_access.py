"""The check before a change warns of settings that close the management API."""

import pytest

from rmqcluster.broker.conf.validation import static_problems


@pytest.mark.parametrize(
    ("lines", "warned"),
    [
        ("management.disable_basic_auth = true", ["management.disable_basic_auth"]),
        ("management.path_prefix = /mq", ["management.path_prefix"]),
        ("management.disable_basic_auth = false", []),
        ("# management.disable_basic_auth = true", []),
    ],
)
def test_a_closed_api_is_a_warning_with_its_place(tmp_path, lines, warned):
    conf, plugins = tmp_path / "rabbitmq.conf", tmp_path / "enabled_plugins"
    conf.write_text(f"heartbeat = 30\n{lines}\n")
    plugins.write_text("[rabbitmq_management].\n")
    (tmp_path / "definitions.json").write_text("{}")
    problems, warnings = static_problems(conf, plugins, tmp_path / "definitions.json")

    assert not problems
    assert [warning.partition(" = ")[0] for warning in warnings] == [f"{conf} line 2: {key}" for key in warned]
