"""The generated configuration, by purpose, version and size; the environment; the scripts' version."""

import os
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster.base.config.settings import Paths, Secret, Settings
from rmqcluster.broker.conf import generated as conf
from rmqcluster.broker.conf.env import broker_environment, tool_environment
from rmqcluster.broker.version import as_numbers, read_version
from rmqcluster.cluster.core.model import JoinMode, Policy, Purpose
from rmqcluster.cluster.core.records import Boot

FOUND, DATA, JOIN = Boot(Purpose.FOUND, "c"), Boot(Purpose.DATA, "c"), Boot(Purpose.JOIN, "c", "rabbit@two")
PASSWORD = Secret("monitor-password")


def settings(size: int = 3, join: JoinMode = JoinMode.BOOT, paths: Paths | None = None) -> Settings:
    return Settings("rabbit@one", Secret("c"), policy=Policy(size=size, join=join), paths=paths or Paths())


def keys(boot: Boot, version: str | None = "3.10.8", of: Settings | None = None) -> dict[str, str]:
    text = conf.render(boot, version, of or settings(), PASSWORD)
    return dict(line.split(" = ", 1) for line in text.splitlines() if not line.startswith("#"))


@pytest.mark.parametrize("boot", [FOUND, JOIN, DATA])
def test_an_empty_database_knows_one_powerless_account(boot: Boot) -> None:
    """A node that strays alone confirms nothing to anybody, also when its data turns out to be none."""
    found = keys(boot)

    assert (found["default_user"], found["default_pass"]) == ("rmqcluster-monitor", "monitor-password")
    assert {found[f"default_permissions.{kind}"] for kind in ("configure", "write", "read")} == {"^$"}


def test_a_node_with_data_gets_no_discovery() -> None:
    """A restart with data is RabbitMQ's own business."""
    assert not [key for key in keys(DATA) if key.startswith("cluster_formation")]


def test_a_joiner_knows_its_target_alone() -> None:
    """Discovery names the target and never gives up, since giving up means booting alone."""
    found = keys(JOIN)

    assert found["cluster_formation.classic_config.nodes.1"] == "rabbit@two"
    assert int(found["cluster_formation.discovery_retry_limit"]) >= 1_000_000
    assert "cluster_formation.classic_config.nodes.2" not in found


def test_a_founder_discovers_nobody() -> None:
    """The founder boots alone."""
    assert not [key for key in keys(FOUND) if key.startswith("cluster_formation")]


def test_join_by_command_needs_no_discovery() -> None:
    """RMQCLUSTER_JOIN=rabbitmqctl boots alone first."""
    assert not [key for key in keys(JOIN, of=settings(join=JoinMode.RABBITMQCTL)) if "cluster_formation" in key]


@pytest.mark.parametrize("target", [None, "rabbit@one"])
def test_a_joiner_never_joins_itself(target: str | None) -> None:
    """Joining nobody or oneself is a bug, not a configuration."""
    with pytest.raises(ValueError, match="another member"):
        conf.render(Boot(Purpose.JOIN, "c", target), "3.10.8", settings(), PASSWORD)


@pytest.mark.parametrize(
    ("version", "partition", "initial", "reconciliation"),
    [
        ("3.10.8", True, False, False),
        ("3.13.7", True, False, True),
        ("4.0.5", True, False, True),
        ("4.1.8", True, True, True),
        ("4.3.6", False, True, True),
        (None, False, False, False),
    ],
)
def test_keys_follow_the_version(version: str | None, partition: bool, initial: bool, reconciliation: bool) -> None:
    """A key that a version does not know would keep it from booting."""
    found = keys(DATA, version)

    assert ("cluster_partition_handling" in found) is partition
    assert ("quorum_queue.initial_cluster_size" in found) is initial
    assert ("quorum_queue.continuous_membership_reconciliation.enabled" in found) is reconciliation
    # A target for all would grow queues that have a single replica on purpose.
    assert "quorum_queue.continuous_membership_reconciliation.target_group_size" not in found


@pytest.mark.parametrize(("policy", "count"), [(Policy(size=5, replicas_max=7), "5"), (Policy(size=5), "3")])
def test_a_new_queue_begins_with_all_its_replicas(policy: Policy, count: str) -> None:
    found = keys(DATA, "4.2.5", replace(settings(), policy=policy))

    assert found["quorum_queue.initial_cluster_size"] == count


@pytest.mark.parametrize(("has_khepri", "pauses"), [(True, False), (False, True), (None, True)])
def test_a_minority_pauses_unless_the_store_is_known_to_be_khepri(has_khepri: bool | None, pauses: bool) -> None:
    """With Khepri the setting would only make channels withhold their confirms."""
    assert ("cluster_partition_handling" in keys(replace(DATA, has_khepri=has_khepri), "4.2.5")) is pauses


@pytest.mark.parametrize("size", [1, 2])
def test_small_clusters_do_not_pause(size: int) -> None:
    """With two members, pausing the minority would pause both."""
    assert "cluster_partition_handling" not in keys(DATA, of=settings(size))


def test_the_broker_gets_the_operators_settings_less_what_is_decided(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What is kept comes first, what is generated last; old content goes, and only the broker's user reads it."""
    main, further, target = tmp_path / "rabbitmq.conf", tmp_path / "conf.d", tmp_path / "generated"
    further.mkdir()
    target.mkdir()
    main.write_text("heartbeat = 10 # s\ndefault_user = me\n")
    (further / "99-user.conf").write_text("default_pass = SECRET\nmessage = ü\n")
    (target / "old.conf").write_text("x = 1\n")
    given = settings(paths=Paths(config_file=main, config_files=further))
    monkeypatch.setattr(conf.limits, "generated", lambda *_: ["limit = 2"])
    kept = conf.write(target, given, "a = 1\n")
    names = conf.variables(target, given)
    first, last = Path(names["RABBITMQ_CONFIG_FILE"]), Path(names["RABBITMQ_CONFIG_FILES"])

    assert [one.key for one in kept] == ["heartbeat", "message"]
    assert [line for line in first.read_text().splitlines() if line[0] != "#"] == ["heartbeat = 10", "message = ü"]
    assert last.read_text() == "a = 1\nnet_ticktime = 15\nmanagement.tcp.port = 15672\nlimit = 2\n"
    assert sorted(target.iterdir()) == sorted([first, last])
    assert {path.stat().st_mode & 0o777 for path in (first, last)} == {0o600}
    assert target.stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize(
    ("given", "opened"),
    [
        ("management.ssl.port = 15671\n", False),
        ("management.ssl.port = 15671\nmanagement.tcp.ip = 127.0.0.1\n", True),
        ("management.path_prefix = /mq\n", True),
    ],
)
def test_a_management_api_over_tls_alone_stays_so(tmp_path: Path, given: str, opened: bool) -> None:
    """No plain listener is opened beside it."""
    (tmp_path / "rabbitmq.conf").write_text(given)
    conf.write(tmp_path / "c", settings(paths=Paths(config_file=tmp_path / "rabbitmq.conf")), "a = 1\n")

    assert ("management.tcp.port" in (tmp_path / "c" / conf.GENERATED).read_text()) is opened


@pytest.mark.parametrize(
    ("boot", "join", "hidden"),
    [
        (FOUND, JoinMode.BOOT, True),
        (JOIN, JoinMode.BOOT, True),  # whichever of a founding's brokers makes the first virtual host, it is the same
        (replace(JOIN, committed=True), JoinMode.RABBITMQCTL, True),
        (replace(JOIN, committed=True), JoinMode.BOOT, False),
        (DATA, JoinMode.BOOT, False),
    ],
)
def test_the_default_vhost_is_hidden_until_a_broker_is_in_a_committed_cluster(
    tmp_path: Path, boot: Boot, join: JoinMode, hidden: bool
) -> None:
    """RabbitMQ 4 takes AMQP 1.0 clients that name no virtual host to the default one: in a cluster it has to exist."""
    given = settings(join=join, paths=Paths(config_file=tmp_path / "rabbitmq.conf", config_files=tmp_path / "none"))
    given.paths.config_file.write_text("default_vhost = /fog\n")
    conf.write(tmp_path / "c", given, conf.render(boot, "4.1.8", given, PASSWORD))
    generated = tmp_path / "c" / conf.GENERATED
    before = generated.read_text()
    conf.leave_founding_vhost(tmp_path / "c")

    assert ("default_vhost" in before) is hidden
    assert "default_vhost" not in generated.read_text()
    assert "default_vhost = /fog" in (tmp_path / "c" / conf.OPERATORS).read_text()
    assert conf.default_vhost(given) == "/fog"


def test_environments_pass_an_allow_list() -> None:
    """Secrets and strangers stay out; what the settings pass on goes through; tools get no ports."""
    inherited = {
        "PATH": "/bin",
        "REDIS_PASS": "s",
        "REDIS_URL": "s",
        "MQ_ADMIN_PASS": "s",
        "RABBITMQ_ERLANG_COOKIE": "s",
        "HOME": "/root",
        "RABBITMQ_DEFAULT_PASS": "s",
        "RMQCLUSTER_HTTP_TOKEN": "s",
        "RABBITMQ_DEFAULT_USER": "u",
        "LD_PRELOAD": "x",
    }
    given = replace(settings(), variables=(("RABBITMQ_DIST_PORT", "25673"), ("RABBITMQ_LOG_BASE", "/log")))
    broker = broker_environment(given, inherited, Path("/state/conf.d"), "/run/notify")
    tool = tool_environment(given, inherited)

    assert "s" not in {*broker.values(), *tool.values()}
    assert broker["RABBITMQ_DIST_PORT"] == "25673"
    assert broker["RABBITMQ_CONFIG_FILES"].startswith("/state/conf.d/")
    assert broker["RUNNING_UNDER_SYSTEMD"] == "true"
    assert not {"RABBITMQ_DIST_PORT", "LD_PRELOAD", "NOTIFY_SOCKET"} & set(tool)
    assert (tool["HOME"], tool["RABBITMQ_LOG_BASE"]) == ("/var/lib/rabbitmq", "/log")


@pytest.mark.erlang
def test_process_groups_are_there_before_any_virtual_host() -> None:
    ask = "io:write(pg:join(shovels, self())), halt()."
    environment = broker_environment(settings(), os.environ, Path("/c"), None)

    assert subprocess.check_output(["erl", "-noshell", "-eval", ask], env=environment, timeout=60) == b"ok"


@pytest.mark.erlang
def test_the_operators_erlang_flags_win() -> None:
    """Erlang itself is asked which of two values for the sockets between brokers it uses."""
    given = replace(settings(), variables=(("ERL_AFLAGS", "-kernel inet_dist_listen_options []"),))
    ask = "io:write(application:get_env(kernel, inet_dist_listen_options)), halt()."
    environment = broker_environment(given, os.environ, Path("/c"), None)

    assert subprocess.check_output(["erl", "-noshell", "-eval", ask], env=environment, timeout=60) == b"{ok,[]}"


def test_a_dot_in_the_host_means_long_names() -> None:
    """Erlang refuses a dotted host under short names, in the broker and in its tools alike."""
    long = Settings("rabbit@one.example.org", Secret("c"))

    for environment in (broker_environment(long, {}, Path("/c"), None), tool_environment(long, {})):
        assert environment["RABBITMQ_USE_LONGNAME"] == "true"
    assert "RABBITMQ_USE_LONGNAME" not in tool_environment(settings(), {})


@pytest.mark.parametrize(
    ("tree", "scripts", "version"),
    [
        ("lib/rabbitmq_server-3.10.8/plugins", "lib/rabbitmq_server-3.10.8/sbin", "3.10.8"),
        ("opt/rabbitmq/plugins/rabbit-4.1.8", "opt/rabbitmq/sbin", "4.1.8"),
        ("opt/rabbitmq/plugins/rabbit_common-4.1.8", "opt/rabbitmq/sbin", None),
    ],
)
def test_version_is_read_from_names(tmp_path: Path, tree: str, scripts: str, version: str | None) -> None:
    """Debian's tree and the official image's say their version; where nothing does, it is unknown."""
    (tmp_path / tree).mkdir(parents=True)
    (tmp_path / scripts).mkdir(parents=True)

    assert read_version(tmp_path / scripts) == version


def test_versions_compare_as_numbers() -> None:
    """3.9 is older than 3.10; an unknown version is unknown."""
    assert (as_numbers("3.9.1") or (0, 0)) < (as_numbers("3.10.8") or (0, 0))
    assert as_numbers(None) is None


@pytest.mark.parametrize(
    ("versions", "interval"),
    [
        ((None, "3.10.8", "3.10.12", "3.11.0", "3.11.4"), None),
        (("3.10.13", "3.11.5", "3.12.0", "3.13.7", "4.0.0-rc.1", "4.3.6"), "1000"),
    ],
)
def test_the_poll_interval_is_set_where_the_key_exists(versions: tuple[str | None, ...], interval: str | None) -> None:
    for version in versions:
        assert keys(DATA, version).get("raft.adaptive_failure_detector.poll_interval") == interval, version
