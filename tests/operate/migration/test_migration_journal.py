"""Whom a migration's journal can send a password or the forwarder to."""

import json
from dataclasses import replace
from hashlib import sha256
from types import SimpleNamespace as Seen

import pytest

from rmqcluster.base.config.settings import Account, Rights, Secret
from rmqcluster.base.config.signatures import signer_with
from rmqcluster.cli.maintain import migrate as cli
from rmqcluster.cluster.core.disk import DiskKind
from rmqcluster.cluster.core.queues.helpers import MIGRATION, MIGRATION_REPORT
from rmqcluster.errors import BrokerUnavailable, OperationRefused
from rmqcluster.operate.migration import forwarder, heir, journal, run
from rmqcluster.operate.migration.journal import JournalTrust, Migration
from rmqcluster.operate.migration.requests import answer
from rmqcluster.operate.migration.run import MigrationRequest, MigrationRun
from rmqcluster.operate.transfer.forwarding import ForwardedQueue
from rmqcluster.supervisor.agent import keeper

SIGNER = signer_with([Secret("the cookie")], MIGRATION)
URL, ROUTES = "https://admin@old:15671", {"shop": {"work": ForwardedQueue(5, True, [], 3)}, "empty": {}}
BEGUN = Migration(URL, ["amqps://old:5671", "amqps://other:5671"], "ITS CA", vhosts=ROUTES)


class Parameters(dict):
    """In place of the management API."""

    def rows(self, _):
        return [{"name": name, "value": value} for name, value in self.items()]

    def send(self, method, path, document=None):
        if method == "DELETE":
            self.pop(path.rpartition("/")[2], None)
        else:
            self[document["name"]] = json.loads(json.dumps(document["value"]))


@pytest.fixture
def stored(monkeypatch):
    parameters = Parameters()
    journal.write(parameters, BEGUN, SIGNER)
    for module in (run, forwarder, heir):
        monkeypatch.setattr(module, "administrator", lambda _: parameters)
    monkeypatch.setattr(run, "signer", lambda *_: SIGNER)
    return parameters


@pytest.fixture
def logins(monkeypatch):
    made = []

    def log_in(address, password, ca):
        made.append((str(address), password.value, ca))
        return Seen(rights_of=lambda user: ROUTES if user == BEGUN.user else {}, overview={})

    monkeypatch.setattr(run, "SourceBroker", log_in)
    return made


def as_an_earlier_release(stored):
    del stored[MIGRATION]["signature"]
    for vhost in stored[MIGRATION]["vhosts"]:
        del vhost["deliveries"]


def running(verb="show", **given):
    return MigrationRun(Seen(settings=None), MigrationRequest(verb, "PASSWORD", **given), print)


def test_a_journal_is_read_as_it_was_written_and_by_earlier_releases(stored):
    assert journal.read(stored, SIGNER)[0] == BEGUN
    assert (stored[MIGRATION]["format"], stored[MIGRATION]["vhosts"][0]["queues"]) == (1, [["work", 5, True, []]])


@pytest.mark.parametrize(
    "change",
    [
        {"url": "http://a@evil"},
        {"amqp": ["amqp://evil"]},
        {"ca": ""},
        {"password": "x"},
        {"vhosts": []},
        {"signature": 1},
    ],
)
@pytest.mark.parametrize("verb", ["source", "show", "finish"])
def test_no_password_goes_to_a_journal_that_was_changed(stored, logins, change, verb):
    stored[MIGRATION] |= change

    with pytest.raises(OperationRefused, match="No password was sent"):
        answer(Seen(settings=None), MigrationRequest(verb, "PASSWORD"), print)

    assert logins == []


def test_a_signed_journal_names_the_source(stored, logins):
    assert running().source
    assert logins == [(URL, "PASSWORD", "ITS CA")]


def test_the_host_is_named_before_its_password_is_asked_for(stored, monkeypatch):
    monkeypatch.delenv("RMQCLUSTER_SOURCE_PASSWORD", raising=False)
    monkeypatch.setattr(cli.sys, "stdin", Seen(isatty=lambda: True))
    monkeypatch.setattr(cli.click, "prompt", lambda question, **_: question)

    asked = cli._password(lambda request: answer(Seen(settings=None), request, print), MigrationRequest("finish"))

    assert asked == f"Password for {URL}"


def test_from_confirms_an_earlier_journal_but_not_its_ca_or_other_hosts(stored, logins):
    as_an_earlier_release(stored)
    request = running(url=URL)

    assert request.source
    assert logins == [(URL, "PASSWORD", "")]
    assert (request.migration.amqp, request.migration.trust) == (["amqps://old:5671"], JournalTrust.SIGNED)
    assert request.migration.vhosts["shop"]["work"] == ForwardedQueue(5, True, [], 20)


def test_an_account_that_is_not_the_forwarders_is_never_touched(stored, logins):
    stored[MIGRATION]["user"] = "rmqcluster-migration-00000000"
    with pytest.raises(OperationRefused, match="has not admitted"):
        _ = running(url=URL).source

    stored[MIGRATION]["user"] = "admin"
    with pytest.raises(BrokerUnavailable, match="not the journal"):
        running(url=URL)


def test_the_forwarder_follows_an_unsigned_journal_only_once_it_is_inherited(stored, logins, monkeypatch):
    started = []
    monkeypatch.setattr(forwarder.VhostLink, "start", lambda link: started.append(link.name))
    links = forwarder.Links(None, Seen(say=lambda *_, **__: None), SIGNER)
    as_an_earlier_release(stored)

    assert links.follow(is_stopping=False)
    assert started == []
    assert "has not signed its journal" in stored[MIGRATION_REPORT]["troubles"][0]

    heir.inherit(None, SIGNER)
    links.follow(is_stopping=False)

    assert sorted(started) == ["link empty", "link shop"]
    with pytest.raises(OperationRefused, match="No password was sent"):
        _ = running().source


@pytest.fixture
def supervisor(tmp_path, monkeypatch):
    """`keeper(job)` is one after a start of the supervisor, and `children` are the processes of all of them."""
    children, python = [], Seen(argv=["python"], environment=dict, descriptors=())
    accounts = [Account("admin", Secret("p"), Rights.ADMINISTRATOR)]
    settings = Seen(paths=Seen(mnesia_base=tmp_path), node="rabbit@a", known_accounts=accounts, default_account=None)
    (tmp_path / "rmqcluster" / "rabbit@a").mkdir(parents=True)
    monkeypatch.setattr(keeper, "signer", lambda *_: SIGNER)

    def spawn(_, stdin, **__):
        with open(stdin, closefd=False) as given:
            child = Seen(exit_status=None, secrets=json.load(given))
        child.signal = lambda _: setattr(child, "exit_status", 0)
        children.append(child)
        return child

    def keep(job):
        return keeper.Keeper(job, settings, {}, python, Seen(spawn=spawn), None)

    return Seen(settings=settings, children=children, keeper=keep)


@pytest.mark.parametrize(("disk", "times"), [(DiskKind.DATA, 1), (DiskKind.BLANK, 0)])
def test_only_a_member_of_an_earlier_release_inherits_and_only_once(supervisor, disk, times):
    for kind in (disk, DiskKind.DATA):
        started = supervisor.keeper(keeper.heir(supervisor.settings))
        for now in (0, 100, 200):
            started.follow(Seen(now=now, disk=Seen(kind=kind), view=True, stop_asked_at=None))
            for child in supervisor.children:
                child.exit_status = 0

    assert len(supervisor.children) == times


def test_the_forwarder_gets_the_journals_key_and_after_a_rotation_the_next(supervisor, monkeypatch):
    monkeypatch.setattr(keeper, "is_wanted", lambda _: True)
    started, signers = supervisor.keeper(keeper.forwarder()), [SIGNER, signer_with([Secret("the next")], MIGRATION)]

    for now in range(0, 600, 100):
        monkeypatch.setattr(keeper, "signer", lambda *_, now=now: signers[now >= 300])
        started.follow(Seen(now=now))

    assert [child.secrets for child in supervisor.children] == [
        {"MQ_ADMIN_USER": "admin", "MQ_ADMIN_PASS": "p", "JOURNAL_KEYS": signer.keys[0].value} for signer in signers
    ]


def test_the_journal_and_report_of_many_queues_fit_into_parameters_and_leave_nothing_behind(stored):
    names = [sha256(b"%d" % number).hexdigest() for number in range(3000)]
    migration = replace(BEGUN, vhosts={"shop": dict.fromkeys(names, ROUTES["shop"]["work"])})
    report = journal.ForwarderReport(BEGUN.user, ["shop"], {"shop": dict.fromkeys(names, 7)}, [])
    journal.write(stored, migration, SIGNER)
    journal.write_report(stored, report)

    assert max(len(json.dumps(value)) for value in stored.values()) < 128 * 1024
    assert journal.read(stored, SIGNER) == (migration, report)
    assert (stored[MIGRATION]["names"], stored[MIGRATION_REPORT]["total"]) == (["shop"], 21_000), "status reads these"
    assert "vhosts" not in stored[MIGRATION], "an earlier release must not take it for a finished migration"
    journal.remove(stored)
    assert stored == {}
