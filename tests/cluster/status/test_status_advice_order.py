"""`recover` gives up the most, so it follows the advice for a held member."""

from tests.support.builders.failure_cases import M2, old_disk


def test_the_newest_volume_is_advised_before_recover():
    to_do, _ = old_disk(serving=False).to_do

    assert len(to_do) == 3
    assert to_do[0].startswith("power on")
    assert to_do[1].startswith(f"{M2}: (1) mount the newest volume")
    assert "rmqcluster recover" in to_do[2]
