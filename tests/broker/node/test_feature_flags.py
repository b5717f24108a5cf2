"""RabbitMQ's file of enabled feature flags."""

import pytest

from rmqcluster.broker.node.files import read_flags


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        (b"[khepri_db,\n 'rabbitmq_4.2.0'].\n", {"khepri_db", "rabbitmq_4.2.0"}),
        (b"\xef\xbb\xbf% edited\r\n[khepri_db].\r\n", {"khepri_db"}),
        (b"[].\n", set()),
        (b"", None),
        (b"[khepri_db,\n 'rabbitmq_4", None),
        (b"[{a,b}].", None),
        (b"\0\xff" * 10, None),
        pytest.param(b"[" + b"a," * 100_000 + b"a].", None, id="huge"),
    ],
)
def test_a_damaged_file_is_unknown_not_a_shorter_list(tmp_path, content, expected):
    (tmp_path / "flags").write_bytes(content)

    assert read_flags(tmp_path / "flags") == expected


def test_a_missing_file_is_unknown(tmp_path):
    assert read_flags(tmp_path / "flags") is None
