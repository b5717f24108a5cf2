"""The messages of the replay log on their way from a container, which cuts them anywhere."""

import pytest

from rmqcluster.backups.replay.finding import records
from rmqcluster.errors import CommandFailed

RECORDS = {index: b"\1" + size.to_bytes(4) + b"x" * size for index, size in ((3, 20), (4, 0), (2**40, 7))}
DATA = b"".join(index.to_bytes(6) + record for index, record in RECORDS.items())


def test_the_records_do_not_depend_on_the_size_of_the_parts():
    for size in range(1, len(DATA) + 1):
        parts = (DATA[start : start + size] for start in range(0, len(DATA), size))
        assert [(index, bytes(record)) for index, record in records(parts)] == list(RECORDS.items())


def test_half_a_record_is_an_error():
    with pytest.raises(CommandFailed, match="broke off"):
        list(records([DATA[:-1]]))
