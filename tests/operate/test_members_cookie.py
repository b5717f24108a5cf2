"""The cookie with which a command on a member reaches the brokers."""

from types import SimpleNamespace

from rmqcluster.access.broker_choice import members_cookie
from rmqcluster.base.config.keyring import COOKIE_FILE, KEYRING_FILE
from rmqcluster.base.config.load import load


def test_it_is_the_new_one_once_a_rotation_has_switched_the_brokers(tmp_path):
    variables = {"RABBITMQ_ERLANG_COOKIE": "old", "RABBITMQ_MNESIA_BASE": str(tmp_path / "mnesia")}
    session = SimpleNamespace(settings=load(variables, None, role="client"))
    (tmp_path / KEYRING_FILE).write_text("old\nnew\n")

    for cookie in ("old", "new"):
        (tmp_path / COOKIE_FILE).write_text(cookie)
        assert members_cookie(session).value == cookie
