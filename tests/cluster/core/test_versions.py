"""Which RabbitMQ may open which disk and join which cluster."""

import pytest

from rmqcluster.cluster.core import versions as v
from tests.support.builders.flags_by_series import FLAGS
from tests.support.builders.rule_builder import B, C, member

SUPPORTED = {
    *(("3.10", "3.11"), ("3.11", "3.12"), ("3.12", "3.13"), ("3.13", "4.0"), ("3.13", "4.1"), ("3.13", "4.2")),
    *(("4.0", "4.1"), ("4.0", "4.2"), ("4.1", "4.2"), ("4.2", "4.3"), ("4.3", "4.4")),
    *((one, one) for one in FLAGS),
}


def test_a_disk_opens_only_under_its_own_series_or_a_supported_upgrade():
    allowed = {(a, b) for a in FLAGS for b in FLAGS if not v.disk_refusal(f"{b}.1", f"{a}.7", FLAGS[a])}

    assert allowed == SUPPORTED


def test_a_disk_without_a_recorded_version_is_judged_by_its_flags():
    """3.13 requires no more than the flags of 3.11, and 4.4 than those of 4.2, so each may have run on such a disk."""
    allowed = {(a, b) for a in FLAGS for b in FLAGS if not v.disk_refusal(f"{b}.1", None, FLAGS[a])}

    assert allowed == SUPPORTED | {("3.11", "3.13"), ("4.2", "4.4")}


def test_a_blank_node_joins_only_its_own_series_or_as_a_supported_upgrade():
    peers = {one: [member(B, version=f"{one}.7", flags=flags)] for one, flags in FLAGS.items()}

    assert {(a, b) for a in FLAGS for b in FLAGS if not v.peer_refusal(f"{b}.1", peers[a], joins=True)} == SUPPORTED


@pytest.mark.parametrize(
    ("version", "last", "flags", "why", "fix"),
    [
        ("4.3.6", "4.1.3", FLAGS["4.1"], "skips a series", "4.1 -> 4.2 -> 4.3"),
        ("4.2.5", None, FLAGS["3.10"], "flags of RabbitMQ 3.10", "3.10 -> 3.11 -> 3.12 -> 3.13 -> 4.2"),
        ("4.3.6", "4.2.5", FLAGS["4.1"], "khepri_db, rabbitmq_4.2.0", "rmqcluster finalize"),
        ("4.1.3", "4.2.5", FLAGS["4.1"], "no downgrade", "RabbitMQ 4.2"),
        ("4.1.3", "4.1.3", FLAGS["4.2"], "no downgrade", "RabbitMQ 4.2"),
        ("4.2.5", "3.13.7", FLAGS["3.13"] | {"khepri_db"}, "Khepri of 3.13", "a new cluster"),
        ("4.5.0", None, FLAGS["4.3"], "skips a series", "4.3 -> 4.4 -> 4.5"),
        ("4.5.0", "4.4.2", FLAGS["4.3"], "rabbitmq_4.4.0", "RabbitMQ 4.4"),
        ("4.4.2", "4.2.5", FLAGS["4.2"], "skips a series", "4.2 -> 4.3 -> 4.4"),
        ("4.3.6", "4.1.3", None, "skips a series", "4.1 -> 4.2 -> 4.3"),
    ],
)
def test_a_refusal_names_the_cause_and_the_supported_path(version, last, flags, why, fix):
    refusal = v.disk_refusal(version, last, flags)

    assert why in refusal.why
    assert fix in refusal.fix


@pytest.mark.parametrize(
    ("version", "last", "flags"),
    [
        ("4.2.5", "4.1.3", FLAGS["3.13"]),  # upgraded twice, and no flag was enabled
        ("4.4.2", "4.3.6", FLAGS["4.2"]),
        ("4.2.5", None, FLAGS["3.13"]),
        (None, "4.2.5", FLAGS["4.2"]),
        ("4.2.5", None, None),
    ],
)
def test_optional_flags_and_unknown_versions_hold_no_disk(version, last, flags):
    assert v.disk_refusal(version, last, flags) is None


@pytest.mark.parametrize("version", ["4.5.0", "5.0.0-rc.1"])
def test_one_step_beyond_the_tables_is_allowed_with_a_warning(version):
    assert v.disk_refusal(version, "4.4.2", FLAGS["4.4"]) is None
    assert v.disk_refusal(version, "4.3.6", FLAGS["4.3"])
    assert version in v.warning(version)
    assert v.warning("4.4.99") == v.warning(None) == ""


def test_an_upgrade_to_4_4_leaves_its_flag_to_enable():
    assert v.pending_flags("4.4.2", FLAGS["4.3"]) == {"rabbitmq_4.4.0"}


OLD = (v.SAFE_CONFIRMS, v.REPLAY_LOG, v.JANITOR, v.MESSAGE_BACKUPS)
OLDEST = (*OLD, v.BOOT_STEP, v.WORKLOAD_WARNINGS, v.BROKER_MOVES, v.CONVERSIONS)
TOO_NEW = (*OLD[1:], v.BOOT_STEP, v.UPGRADE_CHECKS, v.PURGE_RECORDS, v.BROKER_MOVES, v.CONVERSIONS)


@pytest.mark.parametrize(
    ("version", "features"),
    [
        *((version, ()) for version in ("4.3.3", "4.3.10", "4.4.0", "4.4.99", "4.3")),
        ("4.3.2", OLD[:1]),
        *((version, OLD[:2]) for version in ("4.2.3", "4.2.9")),
        ("4.2.2", OLD[:3]),
        *((version, OLD) for version in ("3.13.0", "4.0.5", "4.1.8")),
        *((version, OLDEST) for version in ("3.10.8", "3.12.14")),
        *((version, TOO_NEW) for version in ("4.5.0", "5.0.0-rc.1")),
    ],
)
def test_what_each_version_lacks(version, features):
    assert set(v.lacking(version)) == {name for feature in features for name in feature.protections}
    assert bool(v.turned_off(version)) == bool(features)


@pytest.mark.parametrize("version", [None, "", "tanzu+nightly"])
def test_what_an_unreadable_version_lacks_is_unknown(version):
    assert v.lacking(version) is None
    assert not v.JANITOR.works_on(version)


@pytest.mark.parametrize("joins", [False, True])
@pytest.mark.parametrize("flags", [FLAGS["4.1"], None])
def test_both_series_start_during_a_rolling_upgrade_but_no_third(joins, flags):
    peers = [member(B, version="4.1.3", flags=flags), member(C, version="4.2.5", flags=flags)]

    assert v.peer_refusal("4.1.3", peers, joins=joins) is None
    assert v.peer_refusal("4.2.5", peers, joins=joins) is None
    assert "4.1.3 on rabbit@b" in v.peer_refusal("4.3.6", peers, joins=joins).why


def test_a_joiner_does_not_assume_flags_that_peers_do_not_announce():
    """A blank 4.3 would migrate a 4.2 cluster that is still on Mnesia; a member's own disk shows the flags."""
    peers = [member(B, version="4.2.5")]

    assert "khepri_db" in v.peer_refusal("4.3.6", peers, joins=True).why
    assert v.peer_refusal("4.1.3", peers, joins=True)
    assert v.peer_refusal("4.3.6", peers, joins=False) is None


NONE = frozenset()


def running(*versions):
    return {f"rabbit@{number}": version for number, version in enumerate(versions)}


def test_a_rollout_takes_only_supported_steps_and_continues_when_half_done():
    def passes(a, b, *versions):
        return not v.upgrade_refusals(f"{b}.7", running(*versions), FLAGS[a], NONE, NONE)

    pairs = [(a, b) for a in FLAGS for b in FLAGS]

    assert {(a, b) for a, b in pairs if passes(a, b, f"{a}.7", f"{a}.7")} == SUPPORTED
    assert all(passes(a, b, f"{a}.7", f"{b}.7", None) for a, b in SUPPORTED)


@pytest.mark.parametrize(
    ("target", "versions", "enabled", "deprecated", "why", "fix"),
    [
        ("4.3.6", ["4.1.3"], FLAGS["4.1"], NONE, "skips a series", "4.1 -> 4.2 -> 4.3"),
        ("4.3.6", ["4.1.3", "4.3.6"], FLAGS["4.1"], NONE, "skips a series", "4.1 -> 4.2 -> 4.3"),
        ("4.1.3", ["4.1.3", "4.2.5"], FLAGS["4.1"], NONE, "no downgrade", "4.2.5 or later"),
        ("4.2.9", ["4.2.9", "4.2.10"], FLAGS["4.2"], NONE, "no downgrade", "4.2.10 or later"),
        ("4.2.5", ["3.13.7", "4.1.3"], FLAGS["3.13"], NONE, "side by side", "to 4.1.3, then 4.1 -> 4.2"),
        ("4.3.6", ["4.2.5"], FLAGS["4.1"], NONE, "requires Khepri", "rmqcluster finalize"),
        ("4.3.6", ["4.2.5"], None, NONE, "flags are unknown", "4.2 -> 4.3"),
        ("4.2.5", ["3.13.7"], FLAGS["3.13"] | {"khepri_db"}, NONE, "Khepri of 3.13", "a new cluster"),
        ("4.1.3", ["3.13.7"], FLAGS["3.13"] - {"stream_filtering"}, NONE, "stream_filtering", "last release of 3.13"),
        ("4.1.3", ["3.13.7"], FLAGS["3.13"], {"classic_queue_mirroring"}, "classic_queue_mirroring", "ha-mode"),
        ("4.1.3", ["3.13.7"], FLAGS["3.13"], None, "unknown whether", "3.13 -> 4.1"),
        ("4.3.6", ["4.2.5"], FLAGS["4.2"], {"transient_nonexcl_queues"}, "4.3 denies", "permit"),
    ],
)
def test_a_refused_rollout_names_the_cause_and_the_path(target, versions, enabled, deprecated, why, fix):
    pending = FLAGS["4.2"] - FLAGS["4.1"]
    (refusal,) = v.upgrade_refusals(target, running(*versions), enabled, pending, deprecated)

    assert why in refusal.why
    assert fix in refusal.fix


@pytest.mark.parametrize(
    ("target", "versions", "enabled", "deprecated"),
    [
        ("4.1.3", ["3.13.6", "3.13.7"], FLAGS["3.12"], NONE),  # pending flags are enabled first
        ("4.2.5", ["4.1.3"], None, None),  # the step depends on neither
        ("4.2.5", ["4.1.3"], FLAGS["4.1"], {"transient_nonexcl_queues"}),
        ("4.3.6", ["4.2.5", "4.3.5"], None, None),
        ("4.2", ["4.2.5"], FLAGS["4.2"], NONE),
        ("4.3.6", [], None, None),
    ],
)
def test_a_rollout_is_not_refused_for_what_does_not_matter(target, versions, enabled, deprecated):
    assert v.upgrade_refusals(target, running(*versions), enabled, FLAGS["3.13"] - FLAGS["3.12"], deprecated) == []
