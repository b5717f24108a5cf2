"""The stages of TLS that both platforms go through."""

import pytest

from rmqcluster.deploy.rollout.tls import TlsStage, next_stage, parse_stage, together


@pytest.mark.parametrize(
    ("wanted", "members", "clients", "servers", "expected"),
    [
        ("only", "", "", "", "only"),
        ("only", "off both", "both", "both", "both"),
        ("only", "both", "off", "both", "both"),
        ("only", "both", "both", "off", "both"),
        ("only", "both only", "both", "both", "only"),
        ("only", "only", "off", "only", "only"),
        ("off", "only", "", "only", "unused"),
        ("off", "unused", "both", "both", "unused"),
        ("off", "unused", "off", "both", "off"),
        ("both", "only", "both", "only", "both"),
    ],
)
def test_no_port_closes_while_it_is_used(wanted, members, clients, servers, expected):
    assert next_stage(TlsStage(wanted), *(set(stages.split()) for stages in (members, clients, servers))) == expected


def test_only_tls_between_the_members_needs_a_full_stop():
    split = {frozenset((before, after)) for before in TlsStage for after in TlsStage if together(before, after)}

    assert split == {frozenset(("only", other)) for other in ("off", "unused", "both")}


def test_the_setting():
    assert [parse_stage(text) for text in ("1", " Both", "only", "0", "off")] == ["only", "both", "only", "off", "off"]
    with pytest.raises(ValueError, match="1, both or 0"):
        parse_stage("unused")
