"""Where the login check connects, and with which account. No socket is opened."""

import pytest

from rmqcluster.base.config.policy import MONITOR_USER
from rmqcluster.base.config.settings import Account, Rights, Secret, Settings, TlsMode, TlsSettings
from rmqcluster.broker.account import monitor_password, password_hash
from rmqcluster.broker.admin import login_check
from rmqcluster.broker.admin.amqp_login import LoginResult
from rmqcluster.broker.admin.login_check import DENIED_PAUSE_SECONDS, LoginChecker
from rmqcluster.broker.conf.generated import FOUNDING_VHOST
from rmqcluster.cluster.core.logins import LoginOutcome
from rmqcluster.errors import CommandFailed

COOKIE = Secret("cookie")
OWN_ADDRESS = "192.0.2.1"
ACCOUNTS = (
    Account("admin", Secret("a"), Rights.ADMINISTRATOR),
    Account("worker", Secret("w"), Rights.WORKER),
    Account("app", Secret("p"), Rights.APPLICATION),
)


def row(password, vhost="/fog"):
    return {"hash": password_hash(password), "vhosts": [vhost]}


class Rig:
    def __init__(self, mode=TlsMode.OFF, **facts):
        accounts = {account.name: row(account.password) for account in ACCOUNTS}
        accounts[MONITOR_USER] = row(monitor_password(COOKIE))
        self.facts = {"amqp": [["", 5672]], "amqps": [], "accounts": accounts, "loopback_users": []}
        self.facts |= {"demands_certificate": False, "is_drained": False, **facts}
        self.outcomes = {}
        self.users = []
        self.addresses = []
        self.now = 0.0
        settings = Settings("rabbit@a", COOKIE, accounts=ACCOUNTS, tls=TlsSettings(mode))
        self.checker = LoginChecker(settings, self.read_json, self.attempt, lambda: self.now)

    def read_json(self, _expression, deadline_seconds):
        if self.facts is None:
            raise CommandFailed("no answer")
        return self.facts

    def attempt(self, address, account):
        self.addresses.append((address.host, address.port))
        self.users.append(account and account.user)
        outcome = self.outcomes.get(account.user, "accepted") if account else "no-account"
        return LoginResult(LoginOutcome(outcome))

    def check(self, is_thorough=True):
        self.users.clear()
        return [check.outcome for check in self.checker.check(is_thorough)]


@pytest.fixture(autouse=True)
def own_address(monkeypatch):
    monkeypatch.setattr(login_check, "_own_address", lambda _host: OWN_ADDRESS)


def test_an_application_s_account_is_used_only_in_a_thorough_check():
    rig = Rig()
    assert (rig.check(), rig.users) == (["accepted"], [MONITOR_USER, "app"])
    assert (rig.check(False), rig.users) == (["accepted"], [MONITOR_USER])


def test_a_password_that_the_broker_does_not_store_is_never_tried():
    rig = Rig()
    rig.facts["accounts"] |= {name: row(Secret("rotated")) for name in ("app", MONITOR_USER)}
    assert (rig.check(), rig.users) == (["accepted"], ["worker"])
    rig.facts["accounts"] = {}
    assert (rig.check(), rig.users) == (["no-account"], [None])


@pytest.mark.parametrize(
    ("outcomes", "expected"),
    [
        ({"app": "full"}, "accepted"),
        ({"app": "silent"}, "accepted"),
        ({"app": "denied"}, "application-denied"),
        ({MONITOR_USER: "denied"}, "accepted"),
        ({MONITOR_USER: "denied", "app": "denied"}, "denied"),
        ({MONITOR_USER: "hangs"}, "hangs"),
    ],
)
def test_the_two_accounts_give_one_outcome(outcomes, expected):
    rig = Rig()
    rig.outcomes = outcomes
    assert rig.check() == [expected]


def test_an_account_that_is_kept_on_loopback_is_tried_and_then_spared():
    rig = Rig(loopback_users=["admin", "worker"])
    rig.outcomes = {"worker": "denied"}
    assert (rig.check(), rig.users) == (["application-denied"], [MONITOR_USER, "worker"])
    assert (rig.check(), rig.users) == (["application-denied"], [MONITOR_USER])
    rig.now += DENIED_PAUSE_SECONDS
    rig.outcomes = {}
    assert rig.check() == ["accepted"]


@pytest.mark.parametrize(
    ("listeners", "address"),
    [
        ([["", 5672]], (OWN_ADDRESS, 5672)),
        ([["127.0.0.1", 5672]], (OWN_ADDRESS, 5672)),
        ([["192.0.2.9", 5672]], ("192.0.2.9", 5672)),
        ([["127.0.0.1", 5672], ["192.0.2.9", 5672]], ("192.0.2.9", 5672)),
        ([["", 7000], ["::", 5672]], (OWN_ADDRESS, 5672)),
        ([["", 7000]], (OWN_ADDRESS, 7000)),
    ],
)
def test_it_connects_where_clients_do(listeners, address):
    rig = Rig(amqp=listeners)
    (check,) = rig.checker.check(True)
    assert (rig.addresses[0], check.is_moved) == (address, address[1] != 5672)


@pytest.mark.parametrize(
    ("mode", "facts", "outcomes"),
    [
        (TlsMode.OFF, {"amqp": []}, ["closed"]),
        (TlsMode.OFF, {"is_drained": True}, ["unknown"]),
        (TlsMode.OFF, {"accounts": {MONITOR_USER: row(monitor_password(COOKIE), FOUNDING_VHOST)}}, ["no-account"]),
        (TlsMode.ONLY, {"amqp": [], "amqps": [["", 5671]], "demands_certificate": True}, ["needs-certificate"]),
        (
            TlsMode.BOTH,
            {"amqp": [], "amqps": [["", 5671]], "demands_certificate": True},
            ["disabled", "needs-certificate"],
        ),
    ],
)
def test_what_the_configuration_tells_needs_no_connection(mode, facts, outcomes):
    rig = Rig(mode, **facts)
    assert (rig.check(), rig.addresses) == (outcomes, [])


def test_a_broker_that_cannot_be_asked_is_unknown():
    rig = Rig()
    rig.facts = None
    assert rig.check() == ["unknown"]
