"""The checks of the operator's files that need no RabbitMQ, and what a member makes of those files."""

import json
import random
from dataclasses import replace

import pytest

from rmqcluster.base.config.settings import Paths, TlsMode
from rmqcluster.broker.conf import generated as conf
from rmqcluster.broker.conf import operator_files, review
from rmqcluster.broker.conf.validation import static_problems
from rmqcluster.broker.definitions import task_topology
from rmqcluster.broker.definitions.desired import document, wanted_stamp, with_policies
from rmqcluster.broker.definitions.reading import check, load
from rmqcluster.broker.version import Scripts
from rmqcluster.errors import ConfigurationError
from tests.support.builders.broker_given import DEFINITIONS, REPOSITORY, SETTINGS

NAMES = ("rabbitmq.conf", "enabled_plugins", "definitions.json")
QUEUE = {"name": "q", "vhost": "/fog", "durable": True, "arguments": {}}
POLICY = {"name": "p", "vhost": "/fog", "pattern": ".*", "definition": {"max-length": 1}}
POLL_INTERVAL = "raft.adaptive_failure_detector.poll_interval"


class Files:
    """Copies of the shipped files."""

    def __init__(self, root):
        self.root = root
        self.conf, self.plugins, self.definitions = (root / name for name in NAMES)
        for name in NAMES:
            (root / name).write_bytes((REPOSITORY / name).read_bytes())
        paths = Paths(root, root, self.conf, root / "conf.d", self.plugins, self.definitions, root / "advanced.config")
        self.settings = replace(SETTINGS, paths=paths)

    def define(self, **sections):
        self.definitions.write_text(json.dumps({"vhosts": [{"name": "/fog"}], **sections}))

    def static(self, vhost=None):
        return static_problems(self.conf, self.plugins, self.definitions, vhost)

    def provisioned(self, **changes):
        return operator_files.check(replace(self.settings, **changes), Scripts(self.root / "sbin", "4.2.5"))

    def effective(self, **changes):
        """The broker's settings: of two, the later one counts."""
        settings = replace(self.settings, **changes)
        conf.write(self.root / "out", settings, review.generated(settings, "4.2.5"))
        lines = "".join((self.root / "out" / name).read_text() for name in (conf.OPERATORS, conf.GENERATED))
        return dict(line.split(" = ", 1) for line in lines.splitlines() if line[0] != "#")


@pytest.fixture
def files(tmp_path):
    return Files(tmp_path)


@pytest.mark.parametrize("vhost", [None, "shop"])
def test_the_shipped_files_are_beyond_reproach(files, vhost):
    assert files.static(vhost) == ([], [])


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_files_mean_the_same_however_they_were_saved(files, encoding, end):
    before = files.effective()
    for file in (files.conf, files.plugins, files.definitions):
        file.write_bytes(file.read_text().replace("\n", end).encode(encoding))

    assert files.static() == ([], [])
    assert (files.effective(), files.provisioned()) == (before, DEFINITIONS)
    with open(conf.variables(files.root / "out", files.settings)["RABBITMQ_ENABLED_PLUGINS_FILE"], "rb") as plugins:
        assert plugins.read().strip() == b"[rabbitmq_management,rabbitmq_prometheus]."


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16"])
def test_another_encoding_is_refused_with_its_fix(files, encoding):
    files.conf.write_bytes("# für alle\nheartbeat = 5\n".encode(encoding))
    assert "rabbitmq.conf: line 1 is not UTF-8 text; save the file as UTF-8" in " ".join(files.static()[0])


@pytest.mark.parametrize("name", NAMES)
def test_a_huge_a_missing_and_a_binary_file_are_refused(files, name):
    file = files.root / name
    with file.open("wb") as stream:
        stream.truncate(2**30)
    limit = 8 if name == "definitions.json" else 1
    assert [one for one in files.static()[0] if f"{file} is larger than {limit} MiB" in one]
    file.write_bytes(b"\x7fELF\0\0")
    assert [one for one in files.static()[0] if f"{file}: line 1 contains a NUL" in one]
    file.unlink()
    assert [one for one in files.static()[0] if f"{file} does not exist" in one]


@pytest.mark.parametrize(
    ("text", "line"),
    [("[", 1), ("[a]\n", 1), ("[a,\nb,\n].", 3), ("a\nb\n", 1), ('% x\n["a"].', 2), ("[a\nb].", 2), ("[a].\n[b].", 2)],
)
def test_a_wrong_list_of_plugins_is_refused_with_its_line(files, text, line):
    files.plugins.write_text(text)
    [problem] = files.static()[0]
    assert problem.startswith(f"{files.plugins} line {line}: expected ")


@pytest.mark.parametrize(
    ("line", "effective", "advice"),
    [
        ("log.console.level = debug", "debug", None),
        ("quorum_queue.initial_cluster_size = 5", "5", None),
        ("quorum_queue.continuous_membership_reconciliation.interval = 5000", "5000", None),
        ("management.tcp.port = 15672", "15672", None),
        ("management.tcp.port = 8080", "15672", "RMQCLUSTER_MANAGEMENT_PORT"),
        ("quorum_queue.initial_cluster_size = 1", "3", "RMQCLUSTER_SIZE"),
        ("log.file = /var/log/rabbit.log", "false", "RMQCLUSTER_LOG"),
        ("log.console.level = loud", "info", "one of debug, info"),
        ("listeners.tcp.default = 5673", "5673", "RABBITMQ_NODE_PORT"),
    ],
)
def test_a_setting_is_honoured_or_a_message_says_why_not(files, line, effective, advice):
    files.conf.write_text(f"{line}\n")
    found = review.files(files.settings, "4.2.5")

    assert files.effective()[line.split()[0]] == effective
    assert found.refused == []
    said = found.mistakes + found.warnings
    assert [(f"line 1: {line}" in one, advice in one) for one in said] == ([(True, True)] if advice else [])


def test_no_generated_key_overrides_the_operator_in_silence(files):
    files.conf.write_text("")
    for key in files.effective():
        files.conf.write_text(f"{key} = 7\n")
        found = review.files(files.settings, "4.2.5")
        assert files.effective()[key] == "7" or key in "".join(found.mistakes + found.warnings)


def test_permissions_for_an_account_of_the_settings_are_reported_unless_it_gets_the_same(files):
    account = files.settings.accounts[0].name
    [granted] = [row for row in document(files.settings, None)["permissions"] if row["user"] == account]
    files.define(permissions=[granted])
    assert review.files(files.settings, "4.2.5").warnings == []

    files.define(permissions=[granted | {"configure": "^own"}])
    [warning] = review.files(files.settings, "4.2.5").warnings

    assert "permissions[0] has no effect" in warning


def test_a_key_that_is_set_twice_is_reported_but_not_the_official_images(files):
    (files.root / "conf.d").mkdir()
    (files.root / "conf.d/10-defaults.conf").write_text("loopback_users.guest = false\nlog.console = true\n")
    (files.root / "conf.d/20.conf").write_text("heartbeat = 5\nchannel_max = 2047\n")
    [warning] = review.files(files.settings, "4.2.5").warnings

    assert f"heartbeat is not used; it is set again in {files.root}/conf.d/20.conf line 1" in warning


@pytest.mark.parametrize(
    ("sections", "said"),
    [
        ({"queues": [{**QUEUE, "arguments": {"x-queue-type": "qourum"}}]}, 'queues[0] (q): "x-queue-type" is "qourum"'),
        ({"queues": [{**QUEUE, "argument": {}}]}, 'queues[0] (q): "argument" is unknown; did you mean "arguments"?'),
        ({"queues": [{**QUEUE, "autoDelete": True}]}, 'did you mean "auto_delete"?'),
        ({"queues": [{**QUEUE, "arguments": {"x-max-lenght": 1}}]}, 'did you mean "x-max-length"?'),
        ({"queues": [{**QUEUE, "arguments": {"message-ttl": 1}}]}, 'did you mean "x-message-ttl"?'),
        ({"queues": [{**QUEUE, "arguments": {"x-max-length": -1}}]}, "give a whole number from 0"),
        ({"queues": [{**QUEUE, "x-queue-type": "quorum"}]}, 'move it into "arguments"'),
        ({"queues": [{**QUEUE, "type": "quorum"}]}, 'add "x-queue-type": "quorum"'),
        ({"queues": [{**QUEUE, "name": "q" * 256}]}, "at most 255 bytes"),
        ({"queues": [QUEUE, {**QUEUE, "auto_delete": True}]}, "queues[1] (q): is also defined in queues[0]"),
        ({"exchanges": [{"name": "e", "vhost": "/fog", "type": "topik"}]}, 'exchanges[0] (e): "type" is "topik"'),
        ({"exchanges": [{"name": "e", "vhost": "/fog", "type": "topic", "durable": "true"}]}, "without quotes"),
        ({"policies": [{**POLICY, "pattern": "*"}]}, 'policies[0] (p): "pattern" is "*"'),
        ({"policies": [{**POLICY, "apply_to": "queues"}]}, 'did you mean "apply-to"?'),
        ({"policies": [{**POLICY, "definition": {"x-max-length": 1}}]}, 'did you mean "max-length"?'),
        ('{"vhosts": [{"name": "/fog"}], "queues": [], "queues": []}', 'the key "queues" appears twice'),
    ],
)
def test_a_typo_is_refused_before_a_change_but_stops_no_member(files, sections, said):
    files.definitions.write_text(sections) if isinstance(sections, str) else files.define(**sections)
    [problem] = files.static()[0]

    assert problem.startswith(f"{files.definitions}: ")
    assert said in problem
    assert files.provisioned() is not None
    assert problem in review.warnings(files.settings, Scripts(files.root / "sbin", "4.2.5"))


def test_what_plugins_and_other_dialects_allow_is_no_mistake(files):
    arguments = {"x-message-deduplication": True, "x-cache-size": 5, "x-delivery-limit": -1, "owner": "me"}
    patterns = [r"^\p{L}+$", r"(?<team>a)\(", "[]()]", "[[:alpha:]]", ""]
    policies = [{**POLICY, "name": f"p{one}", "pattern": one} for one in patterns]
    files.define(queues=[{**QUEUE, "arguments": arguments}], policies=policies)
    assert files.static() == ([], [])


def test_mirroring_is_a_mistake_from_rabbitmq_4_on(files):
    files.define(policies=[{**POLICY, "definition": {"ha-mode": "all"}}])
    assert review.files(files.settings, "3.13.7").problems == []
    assert "remove ha-mode" in review.files(files.settings, "4.1.3").problems[0]


def test_all_edits_are_listed_at_once(files):
    binding = {"vhost": "/fog", "source": "amq.topic", "destination_type": "queue", "routing_key": ""}
    files.define(
        queues=[{**QUEUE, "durable": False, "arguments": {"x-queue-mode": "lazy"}}],
        bindings=[{**binding, "destination": name, "routing_key": key} for name, key in ("a1", "b1", "a2")],
        permissions=[{"user": user, "vhost": "/fog", "configure": "", "write": "", "read": ""} for user in "uv"],
        policies=[{**POLICY, "definition": {"ha-mode": "all", "queue-master-locator": "min-masters"}}],
    )
    edits = [
        "queues[0] (q): must be durable",
        "queues[0] (q): x-queue-mode",
        "bindings[0], bindings[2]: there is no queue named 'a'",
        "bindings[1]: there is no queue named 'b'",
        "permissions[0]: there is no user 'u'",
        "permissions[1]: there is no user 'v'",
        "remove ha-mode, queue-master-locator, and so the whole policy. For quorum queues, run: rmqcluster convert",
    ]
    problems = review.files(files.settings, "4.3.6").problems

    assert [edit for edit, problem in zip(edits, problems, strict=True) if edit not in problem] == []


@pytest.mark.ci
def test_no_value_of_a_wrong_type_gives_a_traceback(files):
    draw = random.Random(24)
    user = {"users": [{"name": "u", "tags": ""}], "permissions": [{"user": "u", "vhost": "/fog", "read": ""}]}
    whole = {**{name: rows[:1] for name, rows in DEFINITIONS.items()}, "policies": [POLICY], **user}
    refused = 0
    for _ in range(300):
        changed = json.loads(json.dumps(whole))
        row = changed[draw.choice(sorted(changed))][0]
        row = draw.choice([row, row, row.get("arguments") or row.get("definition") or row])
        row[draw.choice(sorted(row))] = draw.choice([None, 1, 1.5, True, "", "\ud800", ["/"], {"a": []}])
        files.definitions.write_text(json.dumps(changed))
        refused += bool(review.files(replace(files.settings, tasks=True), "4.2.5").problems)
    assert refused > 200


def test_a_list_for_a_vhost_is_named_by_place():
    with pytest.raises(ValueError, match=r'queues\[0\]: "vhost" must be one name'):
        check({"vhosts": [{"name": "/"}], "queues": [{**QUEUE, "vhost": ["/"]}]})


@pytest.mark.parametrize("vhost", ["/fog", "shop"])
def test_the_export_of_one_vhost_goes_into_the_configured_one(files, vhost):
    queue = {name: value for name, value in QUEUE.items() if name != "vhost"}
    export = {"queues": [queue], "policies": [{**POLICY, "vhost": "old"}], "metadata": {"default_queue_type": "quorum"}}
    files.definitions.write_text(json.dumps(export))
    found = files.provisioned(vhost=vhost)

    assert found["vhosts"] == [{"name": vhost, "metadata": {"default_queue_type": "quorum"}}]
    assert [row["vhost"] for row in found["queues"] + found["policies"]] == [vhost, vhost]
    files.define(vhosts=[{"name": "/"}], queues=[queue])
    with pytest.raises(ConfigurationError, match=r'queues\[0\]: has no "vhost"'):
        files.provisioned(vhost=vhost)


@pytest.mark.parametrize("tasks", [False, True])
@pytest.mark.parametrize("is_empty", [False, True])
def test_with_another_vhost_nothing_is_called_fog(files, tasks, is_empty):
    if is_empty:
        files.definitions.write_text("{}")
        files.conf.write_text("")
    made = document(files.settings, with_policies(files.provisioned(vhost="shop", tasks=tasks), "4.3.6"))

    assert "/fog" not in json.dumps([made, files.effective(vhost="shop")])
    assert {row["vhost"] for name in ("permissions", "policies", "parameters") for row in made[name]} == {"shop"}
    assert len(made.get("queues", [])) == (14 if tasks or not is_empty else 0)
    assert files.effective(vhost="shop")["default_vhost"] == "shop"
    assert conf.default_vhost(replace(files.settings, vhost="shop")) == "shop"


@pytest.mark.parametrize("vhost", ["日本", "a#b", "$(HOME)"])
def test_a_name_that_rabbitmq_conf_cannot_hold_is_provisioned_with_a_warning(files, vhost):
    assert files.provisioned(vhost=vhost)["vhosts"] == [{"name": vhost}]
    assert "default_vhost" not in files.effective(vhost=vhost)
    assert [one.split(":")[0] for one in files.static(vhost)[1]] == ["RMQCLUSTER_VHOST"]


def test_files_that_name_the_configured_vhost_are_taken_as_written(files):
    files.define(vhosts=[{"name": "/fog"}, {"name": "shop"}, {"name": "x"}], queues=[QUEUE])
    files.conf.write_text("default_vhost = x\n")

    assert files.provisioned(vhost="shop") == files.provisioned()
    assert files.effective(vhost="shop")["default_vhost"] == "x"


def test_the_stamp_of_the_shipped_files_is_that_of_the_last_release(files):
    """Members with different stamps provision nothing. The value is what 934320d computes."""
    for tasks in (False, True):
        assert (
            wanted_stamp(SETTINGS, with_policies(files.provisioned(tasks=tasks), "4.2.5"))
            == "a44e54749b184e8f3d272deac8405069"
        )


def test_tasks_bring_the_shipped_topology(files):
    files.define(vhosts=[{"name": "/"}])
    found = files.provisioned(tasks=True)

    assert found["vhosts"] == [{"name": "/"}, {"name": "/fog"}]
    assert (found["queues"], found["bindings"]) == (DEFINITIONS["queues"], DEFINITIONS["bindings"])
    assert found["exchanges"] == [row for row in DEFINITIONS["exchanges"] if row["name"] != "system.fanout"]
    assert files.provisioned() == load(files.definitions)
    assert task_topology.is_missing(files.definitions)
    assert not task_topology.is_missing(REPOSITORY / "definitions.json", "shop")


def test_the_operators_own_task_queue_wins_and_a_clash_is_named(files):
    mine = {**QUEUE, "name": "tasks.normal", "auto_delete": False}
    files.define(queues=[mine], exchanges=[{"name": "results.topic", "vhost": "/fog", "type": "direct"}])

    assert [row for row in files.provisioned(tasks=True)["queues"] if row["name"] == "tasks.normal"] == [mine]
    [problem] = review.files(replace(files.settings, tasks=True), None).problems
    assert "exchanges[0] (results.topic): tasks need this name for a topic exchange" in problem


def test_streams_advertise_the_members_address_unless_the_operator_names_one(files):
    def advertised():
        found = files.effective(advertised_host="mq1.example.org", advertised_stream_port=5553)
        return found.get("stream.advertised_host"), found.get("stream.advertised_port")

    assert advertised() == (None, None)
    files.plugins.write_text("[rabbitmq_stream_management].")
    assert advertised() == ("mq1.example.org", "5553")
    files.conf.write_text("stream.advertised_host = lb.example.org\n")
    assert advertised() == ("lb.example.org", "5553")


@pytest.mark.parametrize("name", ["rabbitmq.conf", "conf.d/20-mine.conf"])
@pytest.mark.parametrize("value", ["5000", "$(</run/interval)"])
def test_the_operators_poll_interval_wins_without_a_warning(files, name, value):
    assert files.effective()[POLL_INTERVAL] == "1000"
    (files.root / "conf.d").mkdir()
    (files.root / name).write_text(f"{POLL_INTERVAL} = {value}\n")
    findings = review.files(files.settings, "4.2.5")

    assert files.effective()[POLL_INTERVAL] == value
    assert not [*findings.problems, *findings.warnings]


@pytest.mark.parametrize("variable", ["ERL_AFLAGS", "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS"])
def test_a_poll_interval_among_the_erlang_flags_stays_in_force(files, variable):
    assert POLL_INTERVAL in files.effective(variables=((variable, "-aten scaling_factor 2"),))
    assert POLL_INTERVAL not in files.effective(variables=((variable, "+S 2 -aten poll_interval 8000"),))


@pytest.mark.parametrize("value", ["0", "-1", "5s"])
def test_a_poll_interval_must_be_milliseconds(files, value):
    files.conf.write_text(f"{POLL_INTERVAL} = {value}\n")
    [problem] = review.files(files.settings, "4.2.5").problems

    assert problem == f"{files.conf} line 1: {POLL_INTERVAL} = {value} is not valid; give a number of milliseconds"


@pytest.mark.parametrize(
    ("setting", "vhosts", "own", "expected"),
    [
        (True, ("all",), "", "quorum"),
        (True, ("app1",), "mqtt.durable_queue_type = classic\n", "classic"),
        (True, (), "", None),
        (None, ("all",), "", None),
    ],
)
def test_mqtt_sessions_follow_quorum_vhosts_only_on_request(files, setting, vhosts, own, expected):
    files.conf.write_text(own)
    effective = files.effective(mqtt_quorum_sessions=setting, quorum_vhosts=vhosts)
    assert effective.get("mqtt.durable_queue_type") == expected


@pytest.mark.parametrize(
    ("vhosts", "own", "expected"),
    [(("all",), "", "quorum"), (("all",), "default_queue_type = classic\n", "classic"), (("app1",), "", None)],
)
def test_with_all_a_vhost_that_is_made_by_hand_gets_the_quorum_default(files, vhosts, own, expected):
    files.conf.write_text(own)
    assert files.effective(quorum_vhosts=vhosts).get("default_queue_type") == expected


@pytest.mark.parametrize(
    ("mode", "tls_port", "expected"),
    [
        (TlsMode.OFF, 5563, ("5553", None)),
        (TlsMode.BOTH, 5563, ("5553", "5563")),
        (TlsMode.ONLY, 5563, (None, "5563")),
        (TlsMode.ONLY, None, (None, "5553")),
    ],
)
def test_each_stream_listener_advertises_its_own_port(files, mode, tls_port, expected):
    files.plugins.write_text("[rabbitmq_stream].")
    tls = replace(files.settings.tls, mode=mode)
    effective = files.effective(tls=tls, advertised_stream_port=5553, advertised_stream_tls_port=tls_port)
    assert (effective.get("stream.advertised_port"), effective.get("stream.advertised_tls_port")) == expected
