"""How much of its delivery limit a message has used."""

from types import SimpleNamespace as Seen

import pytest

from rmqcluster.operate.transfer import holding
from rmqcluster.operate.transfer.content import join_field, join_properties


@pytest.mark.parametrize(
    ("is_redelivered", "counts", "returns"),
    [
        (True, {b"x-delivery-count": 2}, 2),
        (True, {b"x-acquired-count": 36}, 0),
        (True, {b"x-acquired-count": 36, b"x-delivery-count": 2}, 2),
        (False, {b"x-delivery-count": 2}, 0),
    ],
)
def test_only_returns_that_the_source_counts_use_up_the_limit(is_redelivered, counts, returns):
    headers = b"".join(join_field(name, b"l", count.to_bytes(8)) for name, count in counts.items())
    message = Seen(properties=join_properties({"headers": headers}))

    assert holding._returns(Seen(is_redelivered=is_redelivered, message=message)) == returns
