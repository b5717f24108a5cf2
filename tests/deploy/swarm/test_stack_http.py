"""What runs inside the image: emptying queues over the management API, removing volumes over the engine's socket."""

import base64
import http.server
import json
import threading
from collections.abc import Iterator
from typing import Any
from unittest.mock import Mock, patch
from urllib.parse import unquote

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.base.process.programs import Completed
from rmqcluster.broker.admin.discards import QueueCounter
from rmqcluster.broker.http import ManagementClient
from rmqcluster.deploy.swarm import host_job
from rmqcluster.deploy.swarm.deploy import acts
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.operate.targets import requests
from rmqcluster.operate.targets.requests import ContentsRequest, PurgeRequest
from tests.deploy.swarm.stack_fakes import node
from tests.support.common import PATIENCE_SECONDS
from tests.support.engine_server import EngineServer

LOGIN = f"Basic {base64.b64encode(b'admin:the-password ').decode()}"  # a space at its end is part of it


class Management(http.server.ThreadingHTTPServer):
    """A broker's management API: its queues, what was purged, and what is answered to a purge of a queue."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.queues: list[dict[str, Any]] = []
        self.refused: dict[str, int] = {}
        self.purged: list[str] = []


class _Handler(http.server.BaseHTTPRequestHandler):
    server: Management

    def log_message(self, *_: object) -> None:
        """Quiet."""

    def do_GET(self) -> None:
        allowed = self.headers["Authorization"] == LOGIN
        self._answer(200 if allowed else 401, json.dumps(self.server.queues).encode())

    def do_DELETE(self) -> None:
        _, _, _, vhost, name, contents = self.path.split("/")
        assert contents == "contents"
        if name not in self.server.refused:
            self.server.purged.append(f"{unquote(vhost)} {unquote(name)}")
        self._answer(self.server.refused.get(name, 204), b"")

    def _answer(self, status: int, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture
def management() -> Iterator[Management]:
    with Management() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True)
        thread.start()
        yield server
        server.shutdown()
        thread.join(PATIENCE_SECONDS)


def ask(management: Management, request: Any, password: str = "the-password ") -> dict[str, Any]:
    client = ManagementClient(
        f"127.0.0.1:{management.server_port}", "admin", Secret(password), None, PATIENCE_SECONDS, 2**20
    )
    counter = QueueCounter(lambda _: [None] * sum(row["type"] != "stream" for row in management.queues))
    with patch.multiple(requests, administrator=lambda _: client, _counter=lambda *_: counter):
        return requests.answer(Mock(), request, requests.NO_OPERATOR)


def queue(name: str, kind: str = "quorum", vhost: str = "/fog", **more: Any) -> dict[str, Any]:
    return {"name": name, "vhost": vhost, "type": kind, **more}


def test_every_queue_is_purged(management: Management) -> None:
    """Classic and quorum queues of all vhosts, whatever their names hold."""
    management.queues = [queue("a"), queue("b/c d", "classic", vhost="/")]

    answer = ask(management, PurgeRequest())

    assert answer["is_complete"]
    assert management.purged == ["/fog a", "/ b/c d"]
    assert answer["text"].splitlines() == [
        *("/fog a: purged (unknown ready)", "/ b/c d: purged (unknown ready)", "2 of 2 queues purged")
    ]


def test_queues_and_rights_are_shown(management: Management) -> None:
    """What waits, the limit of the queue or of its policy, consumers and replicas; and who may do what."""
    counts = {"messages_ready": 3, "messages_unacknowledged": 2, "consumers": 1}
    quorum = {"arguments": {"x-max-length": 100}, "members": ["a", "b", "c"], "online": ["a", "b"]}
    rights = {"user": "worker1", "configure": "", "write": "^x$", "read": ".*"}
    management.queues = [queue("a", **counts, **quorum, **rights), queue("b", "classic", arguments={}, **rights)]

    answer = ask(management, ContentsRequest())

    assert [line.split() for line in answer["text"].splitlines()] == [
        ["QUEUE", "READY", "UNACKED", "LIMIT", "CONSUMERS", "REPLICAS"],
        ["/fog", "a", "3", "2", "100", "1", "2", "of", "3"],
        ["/fog", "b", "?", "?", "-", "?", "1", "of", "1"],
        [],
        ["USER", "VHOST", "CONFIGURE", "WRITE", "READ"],
        *([["worker1", "/fog", "-", "^x$", ".*"]] * 2),
    ]


def test_streams_are_left_alone(management: Management) -> None:
    """RabbitMQ cannot purge a stream, and it is said that its messages stay."""
    management.queues = [queue("s", "stream")]

    answer = ask(management, PurgeRequest())

    assert answer["is_complete"]
    assert management.purged == []
    assert "/fog s: a stream, left alone" in answer["text"]


def test_a_queue_that_refuses_does_not_save_the_others(management: Management) -> None:
    """The rest is purged, the refusal is reported, and the answer says that not all was done."""
    management.queues = [queue("a"), queue("b"), queue("c")]
    management.refused = {"b": 405}

    answer = ask(management, PurgeRequest())

    assert not answer["is_complete"]
    assert management.purged == ["/fog a", "/fog c"]
    assert "/fog b: not purged (HTTP 405)" in answer["text"]


@pytest.mark.parametrize("name", [".", ".."])
def test_a_queue_named_like_a_directory_is_not_addressed(management: Management, name: str) -> None:
    """RabbitMQ reads DELETE /api/queues/VHOST/./contents as: delete the queue `contents`."""
    management.queues = [queue(name), queue("contents")]

    answer = ask(management, PurgeRequest())

    assert not answer["is_complete"]
    assert management.purged == ["/fog contents"]
    assert f"/fog {name}: not purged" in answer["text"]


def test_no_queue_is_fine(management: Management) -> None:
    """Nothing to do is success, and is said."""
    answer = ask(management, PurgeRequest())

    assert answer["is_complete"]
    assert answer["text"] == "there is no queue to purge"


def test_a_wrong_login_purges_nothing(management: Management) -> None:
    management.queues = [queue("a")]

    with pytest.raises(BrokerUnavailable, match=r"nothing was purged, or not all: .*401") as raised:
        ask(management, PurgeRequest(), "other-password")

    assert ("other-password" in str(raised.value), management.purged) == (False, [])


def test_nobody_to_ask_is_told(management: Management) -> None:
    management.shutdown()
    management.server_close()

    with pytest.raises(BrokerUnavailable, match="nothing was purged"):
        ask(management, PurgeRequest())


@pytest.fixture
def host(server: EngineServer, monkeypatch: pytest.MonkeyPatch) -> EngineServer:
    """One host's engine, with two volumes of the stack."""
    monkeypatch.setattr(host_job, "SOCKET", str(server.socket))
    server.answers |= {
        "GET /volumes": (200, {"Volumes": [{"Name": "fog_a"}, {"Name": "fog_b"}]}),
        "DELETE /volumes/fog_a": (204, b""),
        "DELETE /volumes/fog_b": (204, b""),
    }
    return server


@pytest.mark.parametrize(("status", "code"), [(204, 0), (404, 0), (409, host_job.IN_USE), (500, 1)])
def test_each_volume_of_the_stack_is_tried(host: EngineServer, status: int, code: int) -> None:
    host.answers["DELETE /volumes/fog_a"] = (status, b"")

    assert host_job.remove_volumes("stack=fog") == code
    assert host.changes == ["DELETE /volumes/fog_a", "DELETE /volumes/fog_b"]
    assert host.asked[0] == '/volumes?filters={"label": ["stack=fog"]}'


@pytest.mark.parametrize(
    ("answer", "code"), [((200, {"Volumes": []}), 0), ((200, {"Volumes": None}), 0), ((500, b""), 1)]
)
def test_no_volume_is_fine_but_no_list_is_not(host: EngineServer, answer: Any, code: int) -> None:
    host.answers["GET /volumes"] = answer

    assert (host_job.remove_volumes("stack=fog"), host.changes) == (code, [])


@pytest.mark.parametrize(
    ("answer", "code"),
    [((200, {"Volumes": [{"Name": "fog_a"}]}), 0), ((200, {"Volumes": None}), host_job.NO_VOLUME), ((500, b""), 1)],
)
def test_a_volume_is_found_by_its_label(host: EngineServer, answer: Any, code: int) -> None:
    host.answers["GET /volumes"] = answer

    assert host_job.find_labelled_volume("stack=fog") == code
    assert host.asked == ['/volumes?filters={"label": ["stack=fog"]}']


@pytest.mark.parametrize(
    ("codes", "seconds", "are_gone"),
    [
        ([host_job.IN_USE, host_job.IN_USE, 0], PATIENCE_SECONDS, True),
        ([host_job.IN_USE], 0, False),
        ([1], PATIENCE_SECONDS, False),
    ],
)
def test_only_a_volume_in_use_is_tried_again(monkeypatch: pytest.MonkeyPatch, codes, seconds, are_gone) -> None:
    """Containers of the stack may still be stopping."""
    remaining = list(codes)
    monkeypatch.setattr(acts, "POLL_SECONDS", 0)
    monkeypatch.setattr(acts, "IN_USE_SECONDS", seconds)
    monkeypatch.setattr(containers, "on_hosts", lambda *_: {"id-manager1": Completed(remaining.pop(0))})

    assert acts.remove_volumes(Mock(nodes=lambda: [node("manager1")]), "fog", "image", print) == are_gone
    assert remaining == []


@pytest.mark.parametrize(("status", "users", "code"), [(200, [], 0), (200, [{"Id": "c"}], 1), (404, [], 1)])
def test_a_volume_is_unused_if_it_exists_and_no_container_has_it(host: EngineServer, status, users, code) -> None:
    host.answers |= {"GET /volumes/old": (status, {}), "GET /containers/json": (200, users)}

    assert host_job.check_unused("old") == code
