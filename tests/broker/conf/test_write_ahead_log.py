"""The write-ahead log suits the broker's memory, unless the operator has sized it."""

from pathlib import Path

import pytest

from rmqcluster.broker.conf.operator_conf import ConfSetting
from rmqcluster.broker.conf.write_ahead_log import generated

GIB = 2**30
OLD = "raft.wal_max_size_bytes"
NEW = "quorum_queue.wal_max_size_bytes"


@pytest.mark.parametrize(
    ("version", "memory_bytes", "own_values", "line"),
    [
        ("4.2.5", 2 * GIB, {}, f"{OLD} = 67108864\n"),
        (None, 2 * GIB, {}, f"{OLD} = 67108864\n"),
        ("4.3.6", 2 * GIB, {}, f"{NEW} = 67108864\n"),
        ("3.10.8", GIB // 4, {}, f"{OLD} = 16777216\n"),
        ("4.2.5", 64 * GIB, {"total_memory_available_override_value": "2GiB"}, f"{OLD} = 67108864\n"),
        ("4.2.5", 64 * GIB, {"vm_memory_high_watermark.absolute": "1200MB"}, f"{OLD} = 62500000\n"),
        ("4.2.5", 4 * GIB, {"vm_memory_high_watermark.relative": "0.3"}, f"{OLD} = 67108864\n"),
        ("4.2.5", 2 * GIB, {"vm_memory_high_watermark.absolute": "$(LIMIT)"}, f"{OLD} = 67108864\n"),
        ("4.2.5", 16 * GIB, {}, ""),
        ("4.2.5", 2 * GIB, {OLD: "900000000"}, ""),
        ("4.3.6", 2 * GIB, {OLD: "1", NEW: "900000000"}, ""),
        ("4.3.6", 2 * GIB, {OLD: "900000000"}, f"{NEW} = 900000000\n"),
    ],
)
def test_the_generated_size(version, memory_bytes, own_values, line):
    operators = [ConfSetting(Path("rabbitmq.conf"), 1, key, value) for key, value in own_values.items()]

    assert generated(operators, version, memory_bytes) == line
