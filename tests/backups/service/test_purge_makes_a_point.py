"""`purge` as it is typed, against the real service and repository, with a stand-in for the management API."""

import io
import json
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from urllib.parse import unquote

import pytest

from rmqcluster.backups import point_now
from rmqcluster.backups.deciding.point_requests import LACKING_MAX, PATIENCE_SECONDS, CopyWait, PointWait
from rmqcluster.backups.storing.points.repository import Repository
from rmqcluster.base.config.settings import Secret
from rmqcluster.base.retry import Retry
from rmqcluster.cli import main
from rmqcluster.cluster.core.points import (
    POINTS_PARAMETER,
    REQUEST_PARAMETER,
    LastPoint,
    PointAnswer,
    PointCopy,
    PointsRecord,
)
from rmqcluster.cluster.store import codec
from rmqcluster.destinations.directory_storage import DirectoryStorage
from rmqcluster.destinations.storage import StorageFailed
from rmqcluster.errors import ConfigurationError, StoreUnavailable
from rmqcluster.operate.targets import requests
from rmqcluster.operate.targets.local import HostsTarget
from tests.backups.service.hosts_rig import Hosts
from tests.backups.service.rig import World

RECORD = PointsRecord("a", "i1", 60, 0, 0, LastPoint(1, 0, "a", is_local=True), read_messages=0)


class Api:
    address = "a:15672"

    def __init__(self, world):
        self.world = world
        self.classic = []
        self.losses = []  # as the brokers report them
        self.member_hosts = ""  # as Redis has them, which is away without any
        self.purged = {}  # for each queue, how many messages the newest point had at that moment

    def snapshot(self):
        if not self.member_hosts:
            raise StoreUnavailable("Redis does not answer")
        return SimpleNamespace(announcements={host: SimpleNamespace(host=host) for host in self.member_hosts})

    def rows(self, path):
        if path == "/api/global-parameters":
            values = {POINTS_PARAMETER: self.world.text, REQUEST_PARAMETER: self.world.request}
            return [{"name": name, "value": value} for name, value in values.items() if value]
        kinds = dict.fromkeys(self.world.queues, "quorum") | dict.fromkeys(self.classic, "classic")
        return [{"vhost": "/", "name": name, "type": kind} for name, kind in kinds.items()]

    def send(self, method, path, document=None):
        if method == "PUT":
            self.world.request = document["value"]
            self.world.due |= {service: self.world.now for service in self.world.due if service._turn.record}
        else:
            self.purged[unquote(path.split("/")[-2])] = sum(point.messages for point in self.world.points[-1:])


@pytest.fixture
def world(tmp_path, monkeypatch):
    made = World(tmp_path, monkeypatch)
    monkeypatch.setattr(point_now, "Retry", partial(Retry, sleep=made.run, monotonic=lambda: made.now))
    return made


@pytest.fixture
def api(world, monkeypatch):
    made = Api(world)
    session = SimpleNamespace(brokers={"rabbit@a": made.address}, settings=SimpleNamespace(cookie=None), store=made)

    def ask(_target, request, operator=None):
        if getattr(request, "verb", "") == "losses":
            return {"answer": {"losses": made.losses}}
        is_report = isinstance(request, requests.CommandReport)
        return {} if is_report else requests.answer(session, request, operator or requests.NO_OPERATOR)

    monkeypatch.setenv("REDIS_URL", "redis://127.0.0.1:1")
    monkeypatch.setattr(requests, "administrator", lambda _: made)
    monkeypatch.setattr(HostsTarget, "ask", ask)
    monkeypatch.setattr(HostsTarget, "running_releases", lambda _: {})
    return made


@pytest.fixture
def purge(api, monkeypatch, capsys):
    def run(*words, typed=""):
        monkeypatch.setattr("sys.stdin", io.StringIO(typed))
        code = main.run(["purge", "--json", *words])
        out, err = capsys.readouterr()
        document = json.loads(out) if out.strip() else {"point": None, "warnings": []}
        kinds = [warning["kind"] for warning in document["warnings"]]
        return SimpleNamespace(code=code, point=document["point"], kinds=kinds, said=err)

    return run


@pytest.fixture
def served(world):
    """The first point has three messages, and four more have come since."""
    world.start()
    world.run(5)
    world.queues["orders"] = 7


def away(*_):
    raise StorageFailed("the vault does not answer")


@pytest.mark.usefixtures("served")
@pytest.mark.parametrize(("words", "typed"), [(["--yes"], ""), ([], "y\n")])
def test_the_point_has_what_came_after_the_last_regular_one(world, api, purge, words, typed):
    done = purge("orders", *words, typed=typed)

    assert (done.code, done.point, done.kinds, api.purged) == (0, 2, [], {"orders": 7})
    assert world.now < 6
    world.run(50)
    assert len(world.points) == 2, "a request is answered once"


@pytest.mark.usefixtures("served")
@pytest.mark.parametrize(("words", "typed", "code"), [(["--plan"], "", 0), ([], "n\n", 1)])
def test_a_plan_or_a_no_asks_for_no_point(world, api, purge, words, typed, code):
    done = purge("orders", *words, typed=typed)

    assert (done.code, world.request, api.purged) == (code, "", {})
    assert "a restore point is made first" in done.said


@pytest.mark.usefixtures("served")
def test_points_that_are_requested_at_once_differ_in_their_second(world, purge):
    for _ in range(3):
        purge("orders", "--yes")

    assert len({int(point.at.timestamp()) for point in world.points}) == 4


@pytest.mark.usefixtures("served")
def test_a_point_that_was_under_way_is_no_answer(world):
    def request():
        world.request = "late"

    world.during_cut = request
    world.run(56)
    assert (world.record.last.number, world.record.answer) == (2, None)
    world.run(20)
    assert world.record.answer == PointAnswer("late", 3, lacking=())


@pytest.mark.usefixtures("served")
def test_a_dead_destination_is_said_at_once_and_stops_only_who_says_no(world, api, purge, monkeypatch):
    monkeypatch.setattr(DirectoryStorage, "put_if_absent", away)

    refused = purge("orders", typed="y\nn\n")
    assert (refused.code, api.purged) == (1, {})
    assert "the vault does not answer" in refused.said

    for done in (purge("orders", typed="y\ny\n"), purge("orders", "--yes")):
        assert (done.code, done.point, done.kinds) == (0, None, ["no_point"])
    assert (api.purged, world.now < 9) == ({"orders": 3}, True)


@pytest.mark.usefixtures("served")
def test_the_wait_for_a_dead_service_ends_and_can_be_skipped(world, purge):
    world.due.clear()

    assert (purge("orders", "--yes", "--no-point").kinds, world.now) == (["no_point"], 5)
    done = purge("orders", "--yes")

    assert (done.code, done.kinds, world.now) == (0, ["no_point"], 5 + PATIENCE_SECONDS)
    assert done.said.count("add --no-point") == 1


@pytest.mark.usefixtures("served")
def test_the_successor_of_a_dead_instance_answers(world, purge):
    world.due.clear()
    world.start("b")

    assert purge("orders", "--yes").point == 2


@pytest.mark.parametrize(
    ("record", "words"), [(None, "makes none"), (replace(RECORD, read_messages=None), "takes no requests")]
)
def test_without_a_service_that_takes_requests_one_question_is_enough(world, api, purge, record, words):
    world.text = codec.sign("key", record, None, Secret("cookie")) if record else ""

    done = purge("orders", typed="y\n")

    assert (done.code, done.kinds, list(api.purged), world.request, world.now) == (0, ["no_point"], ["orders"], "", 0)
    assert done.said.index(words) < done.said.index("Continue?")


def test_without_the_cookie_it_purges_and_says_once_why_nothing_is_counted(api, purge):
    done = purge("orders", typed="y\n")

    assert (done.code, list(api.purged)) == (0, ["orders"])
    assert done.said.count("could not be counted: RABBITMQ_ERLANG_COOKIE is not set") == 1
    assert "0 ready" not in done.said


def test_members_that_do_not_know_the_request_still_purge(api, purge, monkeypatch):
    def refuse(*_, **__):
        raise ConfigurationError("the stack does not know the request")

    monkeypatch.setattr(requests.purge_point, "protect", refuse)

    assert (purge("orders", "--yes").kinds, list(api.purged)) == (["no_point"], ["orders"])


@pytest.mark.usefixtures("served")
def test_a_classic_queue_is_named_before_the_one_question(world, api, purge):
    api.classic = ["cache"]

    assert (purge("cache", "--yes").kinds, world.request) == (["type"], "")
    done = purge("--all", typed="y\n")

    assert (done.code, done.point, done.kinds) == (0, 2, ["type"])
    assert done.said.index("classic queues: cache") < done.said.index("Continue?")


@pytest.mark.usefixtures("served")
def test_only_the_gaps_of_the_chosen_queues_count(world, api, purge):
    world.queues["stuck"] = None

    assert purge("orders", "--yes").kinds == []
    refused = purge("stuck", typed="y\nn\n")

    assert (refused.code, list(api.purged)) == (1, ["orders"])
    assert "point 3 lacks the messages of stuck" in refused.said


@pytest.mark.usefixtures("served")
def test_among_too_many_gaps_a_queue_is_not_called_saved(world, purge):
    world.queues |= dict.fromkeys(map(str, range(LACKING_MAX + 1)))

    assert "may lack the messages of orders" in purge("orders", "--yes").said


def test_a_later_request_stands_in_for_this_one_and_an_earlier_does_not():
    wait = PointWait("own", "earlier", RECORD)

    assert wait.look("earlier", replace(RECORD, answer=PointAnswer("earlier", 2))) is None
    assert wait.look("later", replace(RECORD, answer=PointAnswer("later", 3))).number == 3


def test_reading_is_progress_and_renewals_or_endless_other_points_are_not():
    def advances(**changes):
        wait.look("own", replace(RECORD, **changes))
        return wait.has_advanced

    wait = PointWait("own", None, RECORD)

    assert [advances(renewed_at=20), advances(read_messages=5), advances(read_messages=5)] == [False, True, False]
    assert [advances(last=replace(RECORD.last, number=number)) for number in (2, 3, 4)] == [True, True, False]


class TestLocalPoints:
    @pytest.fixture
    def world(self, tmp_path, monkeypatch):
        made = Hosts(tmp_path, monkeypatch)
        made.repository = Repository(DirectoryStorage(tmp_path / "a"), made.settings.key)
        monkeypatch.setattr(point_now, "Retry", partial(Retry, sleep=made.run, monotonic=lambda: made.now))
        yield made
        for host in list(made.running):
            made.lose(host)

    @pytest.mark.parametrize(("seconds", "member_hosts"), [(95, ""), (1, "ab")], ids=["without Redis", "first copy"])
    def test_a_second_host_has_the_messages_before_they_are_purged(self, world, api, purge, seconds, member_hosts):
        api.member_hosts = member_hosts
        world.boot("a", "b")
        world.run(seconds)
        world.queues["orders"] = 7

        done = purge("orders", "--yes")

        assert (done.kinds, world.listed("b")[-1].summary.messages) == ([], 7)
        assert world.now - seconds < 25
        world.purge("orders")
        world.lose("a")
        world.run(90)
        assert [point.summary.messages for point in world.listed("b") if point.pin] == [7]

    def test_what_arrives_during_that_wait_is_in_a_point_too(self, world, api, purge, monkeypatch):
        world.boot("a", "b")
        world.run(95)
        monkeypatch.setattr(point_now, "CopyWait", partial(publishing, world))

        assert (purge("orders", "--yes").kinds, api.purged) == ([], {"orders": 9})

    def test_the_wait_for_a_lost_standby_ends_with_a_warning_and_is_left_out_once_that_is_known(
        self, world, api, purge
    ):
        api.member_hosts = "ab"
        world.boot("a", "b")
        world.run(95)
        world.lose("b")

        refused = purge("orders", typed="y\nn\n")
        assert (refused.code, "is only on host a" in refused.said) == (1, True)
        assert PATIENCE_SECONDS <= world.now - 95 < PATIENCE_SECONDS + 5
        world.run(200)
        began = world.now
        assert (purge("orders", "--yes").kinds, world.now - began < 2) == (["one_host"], True)

    @pytest.mark.parametrize(("member_hosts", "kinds"), [("a", []), ("ab", ["one_host"])])
    def test_without_a_standby_only_a_cluster_on_several_hosts_is_warned(self, world, api, purge, member_hosts, kinds):
        api.member_hosts = member_hosts
        world.boot("a")
        world.run(5)

        assert (purge("orders", "--yes").kinds, world.now > 7) == (kinds, bool(kinds))


def publishing(world, *arguments):
    world.queues["orders"] = 9
    return CopyWait(*arguments)


def test_copies_of_earlier_points_are_progress_and_one_of_another_series_is_no_copy():
    def look(number, at=0):
        record = replace(RECORD, last=replace(RECORD.last, number=5), copy=PointCopy("b", number, at))
        return wait.look(record), wait.has_advanced

    wait = CopyWait(5, RECORD)

    assert [look(3), look(3), look(4)] == [(False, True), (False, False), (False, True)]
    assert [look(5, at=1), look(9), look(5)] == [(False, False), (False, False), (True, False)]


@pytest.mark.parametrize(("times", "option"), [([60], ""), ([60, 120], " --at 1970-01-01T00:02:00Z")])
def test_the_undo_command_names_the_time_if_the_queue_has_had_another_loss(world, api, purge, times, option):
    world.queues["orders"] = 5
    world.start("a")
    world.run(1)
    api.losses = [{"vhost": "/", "queue": "orders", "at": at} for at in times]

    assert purge("orders", "--yes").said.rstrip().endswith(f"restore --queue orders --vhost /{option}")
