"""A host is shown by its name and recognised by its id."""

from dataclasses import replace

import pytest
from rule_builder import DATA, C, member, observe

from rmqcluster.core.upkeep import disk_may_return

ONE, OTHER = "1" * 25, "2" * 25


@pytest.mark.parametrize(
    ("before", "here", "names"),
    [
        (f"m1:{ONE}", f"m1:{ONE}", None),
        (ONE, f"m1:{ONE}", None),
        (f"old:{ONE}", f"renamed:{ONE}", None),
        (f"m1:{ONE}", f"m2:{OTHER}", ("m1", "m2")),
        (f"m1:{ONE}", f"m1:{OTHER}", (f"m1:{ONE}", f"m1:{OTHER}")),
        ("rack1:a", "rack2:a", ("rack1:a", "rack2:a")),
    ],
    ids=["same", "earlier release", "renamed", "moved", "name reused", "not of Swarm"],
)
def test_whether_a_disk_may_return(before, here, names):
    o = observe(replace(DATA, marker=replace(DATA.marker, hosts=((C, before),))))
    expected = "its disk was last on {} and may return; this is {}".format(*names) if names else ""
    assert disk_may_return(o, C, member(C, host=here)) == expected
