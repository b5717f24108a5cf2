"""RabbitMQ's tools and management API seen through fakes: deadlines, words, wrong answers."""

import base64
import json
import socket
import threading
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from rmqcluster.access.broker_choice import first_evaluation
from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.base.process.programs import Completed
from rmqcluster.broker.admin.management import ManagementApi, parse_view
from rmqcluster.broker.http import ManagementClient
from rmqcluster.broker.node import remote
from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.broker.node.view_socket import ViewSocket
from rmqcluster.broker.version import Scripts
from rmqcluster.cluster.core.model import View
from rmqcluster.cluster.core.records import BrokerFacts
from rmqcluster.errors import BrokerRefused, BrokerUnavailable, CommandFailed, TooLarge
from tests.support.common import PATIENCE_SECONDS

ME = "rabbit@one"


@dataclass
class Tools:
    """Answers commands by their name and remembers them."""

    answers: dict[str, Completed] = field(default_factory=dict)
    ran: list[list[str]] = field(default_factory=list)
    inputs: list[bytes] = field(default_factory=list)

    def run(
        self,
        argv: Sequence[str],
        *,
        env: Mapping[str, str],
        deadline_seconds: float,
        input_bytes: bytes = b"",
        cwd: Path | None = None,
    ) -> Completed:
        command = {"erl": ["eval"], "erl_call": ["call"]}.get(argv[0], list(argv[1:]))
        self.ran.append(command)
        self.inputs.append(input_bytes)
        return self.answers.get(command[0], Completed(0))


def ctl(tools: Tools, **settings: Any) -> Ctl:
    return Ctl(Settings(ME, Secret("canary-cookie"), **settings), tools, Scripts(Path("/opt"), "3.10.8"), {})


def term(value: object) -> bytes:
    return b'<<"' + base64.b64encode(json.dumps(value).encode()) + b'">>\n'


def listing(*members: str) -> Completed:
    return Completed(0, stdout=term({"members": members, "running": members, "alarms": [], "ours": None, "users": []}))


def test_an_answer_that_was_cut_off_is_refused_with_its_size_and_not_asked_for_again() -> None:
    tools = Tools({"eval": Completed(0, stdout=term(1).ljust(1000), dropped_bytes=500)})

    with pytest.raises(TooLarge, match="1,500 bytes, and the limit is 1,000"):
        first_evaluation([ME, "rabbit@two"], lambda node: ctl(tools).eval_json("x", node=node), "nobody answers")
    assert tools.ran == [["eval"]]


def test_the_answer_is_the_last_term() -> None:
    """4.x prints the server's log lines on the tools' stdout."""
    tools = Tools(
        {"eval": Completed(0, stdout=b"2026 [info] hello\n" + term(1) + b"2026 [info] more\n" + term({"a": 2}))}
    )

    assert ctl(tools).eval_json("x") == {"a": 2}
    assert (tools.ran, tools.inputs) == ([["eval"]], [b"x"]), "names that clients choose are never arguments"


@pytest.mark.parametrize("stdout", [b"", b"{error,foo}\n", b'<<"no base64!">>\n', b'<<"bm90IGpzb24=">>\n'])
def test_an_unusable_answer_is_a_failure(stdout: bytes) -> None:
    """Also with exit code 0."""
    with pytest.raises(CommandFailed, match="no usable answer"):
        ctl(Tools({"eval": Completed(0, stdout=stdout)})).eval_json("x")


def test_a_timeout_is_unknown_not_failed() -> None:
    """A command that was still running at its deadline may have taken effect."""
    with pytest.raises(CommandFailed, match="did not end within 1 s") as failed:
        ctl(Tools({"stop_app": Completed(-9, timed_out=True)})).run("rabbitmqctl", "stop_app", deadline_seconds=1)
    assert failed.value.timed_out


@pytest.mark.parametrize(("silent", "ran"), [("call", [["call"]]), ("eval", [["call"], ["eval"]])])
def test_what_only_reads_leaves_no_doubt(silent: str, ran: list[list[str]]) -> None:
    """An inspection that times out has changed nothing, so nothing has to wait for its end."""
    tools = Tools({silent: Completed(-9, timed_out=True)})
    with pytest.raises(CommandFailed, match="did not end within") as failed:
        ctl(tools).replicas.queues()
    assert not failed.value.timed_out
    assert tools.ran == ran


def test_a_read_of_its_own_broker_starts_no_vm() -> None:
    tools = Tools({"call": Completed(0, stdout=term(1) + b"{ok, ok}")})

    assert ctl(tools).read_json("x.") == 1
    assert tools.ran == [["call"]]


@pytest.mark.parametrize("failure", [Completed(1, stderr=b"can't resolve hostname"), Completed(0, b'{error, "eval"}')])
def test_a_read_that_fails_directly_goes_to_the_evaluator(failure: Completed) -> None:
    assert ctl(Tools({"call": failure, "eval": Completed(0, stdout=term(1))})).read_json("x.") == 1


def test_another_member_and_another_protocol_are_left_to_the_evaluator() -> None:
    tools = Tools({"eval": Completed(0, stdout=term(1))})

    ctl(tools).read_json("x.", node="rabbit@two")
    ctl(tools, variables=(("RABBITMQ_CTL_ERL_ARGS", "-proto_dist inet_tls"),)).read_json("x.")

    assert tools.ran == [["eval"], ["eval"]]


@pytest.mark.parametrize(
    ("direct", "ran"), [(Completed(0, term(1)), [["call"]]), (Completed(-9, timed_out=True), [["call"], ["VM"]])]
)
def test_a_command_starts_a_vm_only_to_read_a_slow_broker(monkeypatch, direct: Completed, ran: list[list[str]]) -> None:
    tools, cookie = Tools({"call": direct}), Secret("canary-cookie")
    monkeypatch.setattr(remote.Remote, "evaluate", lambda *_: tools.ran.append(["VM"]) or 1)
    monkeypatch.setattr(remote, "Children", lambda: tools)
    monkeypatch.setattr(remote, "find_scripts", lambda *_: Scripts(Path("/opt"), "3.10.8"))

    assert remote.Remote(Settings(ME, cookie), {}, []).read("rabbit@two", cookie, "x.", 30) == 1
    assert tools.ran == ran


def test_nothing_is_begun_that_may_outlive_its_operation() -> None:
    """Another operation may begin at the deadline, and a command that is given up goes on in the broker."""
    tools = Tools()
    one = ctl(tools)
    with one.within(60.0):
        one.run("rabbitmqctl", "short", deadline_seconds=30.0)
        with pytest.raises(CommandFailed, match="long on rabbit@one was not started: it may take 90 s") as failed:
            one.run("rabbitmqctl", "long", deadline_seconds=90.0)
    one.run("rabbitmqctl", "long", deadline_seconds=90.0)

    assert not failed.value.timed_out
    assert tools.ran == [["short"], ["long"]]


def test_definitions_go_in_by_stdin_alone() -> None:
    """A bare `eval` (with more words 4.x has no stdin); nothing of the content in arguments or errors."""
    tools = Tools({"eval": Completed(0, stdout=term("{error,no_vhost}"))})
    with pytest.raises(CommandFailed, match=r"refused the definitions: \{error,no_vhost\}") as failed:
        ctl(tools).import_definitions(b'{"users": "canary"}')

    assert tools.ran == [["eval"]]
    assert base64.b64encode(b'{"users": "canary"}') in tools.inputs[0]
    assert b"\n" not in tools.inputs[0]
    assert "canary" not in str(failed.value)


def test_an_import_that_was_taken_says_nothing() -> None:
    """The broker's `ok` is empty; anything else is its reason."""
    tools = Tools({"eval": Completed(0, stdout=term(""))})
    ctl(tools).import_definitions(b"{}")
    assert tools.ran == [["eval"]]


def test_join_never_touches_a_member() -> None:
    """`join_cluster` on a member resets it on Khepri, so a broker that lists others is left alone."""
    tools = Tools({"call": listing(ME, "rabbit@two")})
    with pytest.raises(CommandFailed, match="already lists rabbit@two"):
        ctl(tools).join("rabbit@three")

    assert [command[0] for command in tools.ran] == ["call"]


@pytest.mark.parametrize("target", [ME, "--help", "rabbit@a b", "x"])
def test_join_needs_another_members_name(target: str) -> None:
    """A switch or the own name is no target."""
    tools = Tools({"call": listing(ME)})
    with pytest.raises(CommandFailed, match="not another member"):
        ctl(tools).join(target)
    assert tools.ran == []


def test_a_failed_join_starts_the_application_again() -> None:
    """Whatever join_cluster says, the broker does not stand still afterwards."""
    tools = Tools({"call": listing(ME), "join_cluster": Completed(69, stderr=b"Error:\nnodedown")})
    with pytest.raises(CommandFailed, match="nodedown"):
        ctl(tools).join("rabbit@two")

    assert [command[0] for command in tools.ran] == ["call", "stop_app", "join_cluster", "start_app"]


@pytest.mark.parametrize("nodes", [[], {}, [{"name": 1}], [{"name": "x" * 300 + "@a"}], ["rabbit@one"]])
def test_a_strange_list_of_nodes_is_unknown(nodes: object) -> None:
    """Another shape than RabbitMQ's is no view, not an empty one."""
    with pytest.raises(BrokerUnavailable):
        parse_view(nodes, {"status": "ok"})


def test_alarms_are_named_with_their_node() -> None:
    """The words that an operator reads."""
    alarms = {"status": "failed", "alarms": [{"node": "rabbit@a", "resource": "disk space"}]}

    assert parse_view([{"name": "rabbit@a", "running": True}], alarms).alarms == ("disk rabbit@a",)


class Api:
    """A management API that answers what the test says."""

    def __init__(self) -> None:
        self.status, self.body = 200, b"[]"
        self.silent = threading.Event()
        outer = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                if outer.silent.is_set():
                    outer.released.wait(PATIENCE_SECONDS)
                    return
                self.send_response(outer.status)
                self.end_headers()
                self.wfile.write(outer.body)

            def log_message(self, *arguments: Any) -> None:
                pass

        self.released = threading.Event()
        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.port = self.server.server_address[1]
        self.thread = threading.Thread(target=self.server.serve_forever, kwargs={"poll_interval": 0.02})
        self.thread.start()

    def close(self) -> None:
        self.released.set()
        self.server.shutdown()
        self.thread.join()
        self.server.server_close()

    def get(self, seconds: float = PATIENCE_SECONDS) -> object:
        return ManagementClient(f"127.0.0.1:{self.port}", "u", Secret("canary"), seconds=seconds).get("/x")


@pytest.fixture
def api() -> Iterator[Api]:
    made = Api()
    yield made
    made.close()


@pytest.mark.parametrize(
    ("status", "body", "expected"),
    [
        (401, b"{}", BrokerRefused),
        (403, b"{}", BrokerRefused),
        (500, b"{}", BrokerUnavailable),
        (200, b"not json", BrokerUnavailable),
        (200, b"[" * 100_000, BrokerUnavailable),
        (200, b"x" * (5 * 1024 * 1024), BrokerUnavailable),
    ],
)
def test_wrong_answers_are_trouble(api: Api, status: int, body: bytes, expected: type[Exception]) -> None:
    """A refusal is distinguished from everything else that gives no facts; the password is in no message."""
    api.status, api.body = status, body
    with pytest.raises(expected) as trouble:
        api.get()
    assert "canary" not in str(trouble.value)
    assert isinstance(trouble.value, BrokerRefused) is (expected is BrokerRefused)


def test_a_silent_broker_is_unavailable_in_time(api: Api) -> None:
    """A broker that accepts and says nothing costs the deadline, no more."""
    api.silent.set()
    with pytest.raises(BrokerUnavailable, match="did not answer in time"):
        api.get(0.2)


@pytest.mark.parametrize("status", [401, 404], ids=["another account", "another path"])
def test_a_peer_without_an_api_for_us_is_asked_by_a_command(api: Api, status: int) -> None:
    api.status = status
    asked: list[str] = []

    def by_command(node: str) -> BrokerFacts:
        asked.append(node)
        return BrokerFacts(View(frozenset({ME}), frozenset({ME})), stamp="")

    management = ManagementApi(Settings(ME, Secret("c"), management_port=api.port), by_command=by_command)

    assert management.peer_view("two@127.0.0.1", f"127.0.0.1:{api.port}").members == {ME}
    assert asked == ["two@127.0.0.1"]


def test_without_a_socket_a_closed_api_is_read_by_a_command_every_five_seconds(api: Api) -> None:
    api.status = 401
    facts = BrokerFacts(View(frozenset({ME}), frozenset({ME})), stamp="")
    asked = []
    now = [100.0]
    management = ManagementApi(
        Settings(ME, Secret("c"), management_port=api.port),
        by_command=lambda node: asked.append(node) or facts,
        monotonic=lambda: now[0],
    )

    assert management.facts() == management.facts() == facts
    assert asked == [ME]
    now[0] += 6
    management.facts()
    assert asked == [ME, ME]


def test_with_tls_a_read_does_without_a_socket_that_stays_closed(tmp_path_factory) -> None:
    tools = Tools({"eval": Completed(0, stdout=term(7))})
    with_tls = ctl(tools, variables=(("RABBITMQ_CTL_ERL_ARGS", "-proto_dist inet_tls"),))
    with_tls.use_socket(tmp_path_factory.mktemp("s") / "view")

    assert with_tls.read_json("x.") == 7
    opener, expression = tools.inputs
    assert b"gen_tcp:listen" in opener
    assert b"sigterm" in opener
    assert expression == b"x."


def test_the_api_is_asked_while_no_command_opens_the_socket(api: Api, tmp_path) -> None:
    """The command is tried again only after a pause."""
    api.body = f'[{{"name": "{ME}", "running": true}}]'.encode()
    commands = []
    now = [100.0]

    def refuse(expression):
        commands.append(expression)
        raise CommandFailed("epmd does not answer")

    view_socket = ViewSocket(tmp_path / "view", refuse, lambda: now[0])
    management = ManagementApi(Settings(ME, Secret("c"), management_port=api.port), view_socket=view_socket)

    assert management.facts() == management.facts() == BrokerFacts(View(frozenset({ME}), frozenset({ME})))
    assert len(commands) == 1
    now[0] += 6
    management.facts()
    assert len(commands) == 2


@pytest.mark.parametrize("answer", [b"", b'{"alarms": []}\n', b"[]\n[]\n", b'{"alarms": []}\n{"nodes": []}\n', b"\xff"])
def test_an_incomplete_answer_on_the_socket_is_no_view(answer, tmp_path_factory) -> None:
    path = tmp_path_factory.mktemp("s") / "view"
    with socket.create_server(str(path), family=socket.AF_UNIX) as server, ThreadPoolExecutor() as pool:
        management = ManagementApi(Settings(ME, Secret("c")), view_socket=ViewSocket(path, pytest.fail))
        reading = pool.submit(management.facts)
        with server.accept()[0] as connection:
            connection.recv(1024)
            connection.sendall(answer)

        with pytest.raises(BrokerUnavailable, match=r"no answer|list of nodes"):
            reading.result()


def test_our_password_goes_to_the_host_of_the_name(api: Api) -> None:
    """S13: of an announced address only the port counts, so nobody can have the account sent to another host."""
    management = ManagementApi(Settings(ME, Secret("c"), management_port=api.port))
    with pytest.raises(BrokerUnavailable, match=r"management API at host\.invalid:"):
        management.peer_view("rabbit@host.invalid", f"127.0.0.1:{api.port}")


def test_without_a_command_the_refusal_is_told(api: Api) -> None:
    """BrokerRefused says whose account was refused."""
    api.status = 401
    with pytest.raises(BrokerRefused, match="rmqcluster-monitor"):
        ManagementApi(Settings(ME, Secret("c"), management_port=api.port)).facts()
