"""What rmqcluster decides is left out of the operator's files, or refused, with the place and what to do instead."""

import os
import re
from pathlib import Path

import pytest

from rmqcluster.base.config.settings import Paths
from rmqcluster.broker.conf.decided_keys import DECIDED, decided, sift
from rmqcluster.broker.version import find_scripts
from rmqcluster.errors import ConfigurationError

KEYS = [
    "default_user",
    "default_pass",
    "default_user_tags.administrator",
    "default_permissions.write",
    "default_users.a.password",
    "load_definitions",
    "management.load_definitions",
    "definitions.local.path",
    "definitions.import_backend",
    "definitions.https.url",
    "cluster_formation.peer_discovery_backend",
    "cluster_formation.classic_config.nodes.1",
    "cluster_formation.target_cluster_size_hint",
    "cluster_formation.node_type",
    "cluster_partition_handling",
    "cluster_partition_handling.pause_if_all_down.recover",
]
LEFT = [
    "heartbeat",
    "default_consumer_prefetch.count",
    "default_queue_type",
    "default_vhost",
    "loopback_users.guest",
    "mqtt.default_user",
    "stomp.default_pass",
    "auth_backends.1",
    "cluster_name",
    "cluster_keepalive_interval",
    "management.path_prefix",
]

BEATS_ALL = """\
%% {rabbit, [{default_user, <<"comment">>}]}
[{kernel, [{net_ticktime, 12}, {rabbit, [{load_definitions, 1}]}]},
 {rabbitmq_mqtt, [{default_user, <<"{rabbit, [{default_user">>}]},
 {'rabbit' , [ {tcp_listeners, [{"127.0.0.1", $"}, {default_pass, 1}]}, % "
   {%% here
    'cluster_nodes',
    {[], disc}}, {default_user, <<"SECRET">>}
 ]},
 {mnesia, [{dir, "/elsewhere"}]}].
"""


def test_accounts_definitions_discovery_and_partitions_are_decided() -> None:
    """All keys of RabbitMQ's schemas, 3.10 to 4.3, that let somebody in early or split a cluster; no other."""
    assert [key for key in KEYS if decided(key) is None] == []
    assert [key for key in LEFT if decided(key) is not None] == []


@pytest.mark.broker
def test_both_kinds_of_files_decide_the_same() -> None:
    """By the schemas of the RabbitMQ that is installed: a key is left out exactly when its Erlang term is refused."""
    plugins = Path(find_scripts(os.environ).path("")).resolve().parent / "plugins"
    schemas = "\n".join(path.read_text() for path in plugins.glob("*/priv/schema/*.schema"))
    mappings = re.findall(r'^\{ ?mapping, ?"([^"]+)", ?"(\w+\.\w+)', schemas, re.MULTILINE)
    refused = {term for one in DECIDED for term in one.terms}

    assert len(mappings) > 300
    unlike = [key for key, term in mappings if (decided(key) is not None) is not (term in refused)]
    assert unlike == ["default_vhost"]  # rabbitmq.conf may set it: what is generated wins while a cluster is founded


def test_what_is_left_out_is_told_once_with_file_and_line(tmp_path: Path) -> None:
    """The value may be a password: it is not told."""
    (tmp_path / "99-user.conf").write_text("heartbeat = 10\ndefault_pass = SECRET\n")
    _, (warning,) = sift(Paths(tmp_path, config_file=tmp_path / "none", config_files=tmp_path))

    assert warning.startswith(f"{tmp_path}/99-user.conf line 2: default_pass is not used; ")
    assert "RMQCLUSTER_DEFINITIONS" in warning


def test_a_key_that_moves_data_is_refused(tmp_path: Path) -> None:
    """Left out, the broker would start without the messages that it has."""
    (tmp_path / "50.conf").write_text("raft.data_dir = /elsewhere\n")

    with pytest.raises(ConfigurationError, match=r"50\.conf line 1: raft\.data_dir is refused"):
        sift(Paths(tmp_path, config_file=tmp_path / "none", config_files=tmp_path))


@pytest.mark.parametrize("old_format", [False, True])
def test_advanced_config_may_decide_nothing(tmp_path: Path, old_format: bool) -> None:
    """It beats every other file. Comments, strings, values and other applications' keys are none of ours."""
    file = tmp_path / "beats.config"
    file.write_text(BEATS_ALL)
    name = "config_file" if old_format else "advanced_config"
    given = {"config_file": tmp_path / "none", "config_files": tmp_path / "none", name: file}
    with pytest.raises(ConfigurationError) as refused:
        sift(Paths(**given))
    told = str(refused.value).splitlines()

    assert [line.split(" is refused")[0] for line in told] == [
        f"{file} line 6: rabbit.cluster_nodes",
        f"{file} line 7: rabbit.default_user",
        f"{file} line 9: mnesia.dir",
    ]
    assert "SECRET" not in str(refused.value)
