"""Accounts whose password file comes from Windows, on a real broker."""

from dataclasses import replace
from pathlib import Path

import pika
import pytest

from rmqcluster.base.config.secrets import read_secret_file
from rmqcluster.base.config.settings import Account, Rights, Secret
from rmqcluster.broker.admin.provision import Provisioner
from rmqcluster.broker.definitions.desired import wanted_stamp
from rmqcluster.broker.definitions.reading import load
from rmqcluster.client import configured
from rmqcluster.client.errors import Refused
from rmqcluster.client.round_trip import RoundTrip
from rmqcluster.client.topology import through_any
from tests.support.broker_rig import REPOSITORY, rigs

pytestmark = [pytest.mark.broker, pytest.mark.slow]


def test_a_password_that_was_stored_with_its_files_marks_is_stored_without_them(tmp_path: Path) -> None:
    """Up to 0.18.2, such an account kept the marks, and they were part of the stamp."""
    file, definitions = tmp_path / "secret", load(REPOSITORY / "definitions.json")
    file.write_bytes(b"\xef\xbb\xbfpw\r\n")
    longer, from_file = "\ufeffpw\r", read_secret_file(file)[0]
    with rigs() as [rig]:
        rig.start_ready()

        def provision(**passwords: str) -> str | None:
            accounts = tuple(Account(name, Secret(one), Rights.ADMINISTRATOR) for name, one in passwords.items())
            settings = replace(rig.settings, accounts=accounts)
            Provisioner(settings, definitions, rig.ctl).provision("c1")
            return wanted_stamp(settings, definitions)

        def log_in(name: str, password: str) -> None:
            login = pika.PlainCredentials(name, password)
            with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", rig.settings.amqp_port, "/fog", login)):
                pass

        def with_the_file(name: str) -> None:
            url = f"amqp://{name}@127.0.0.1:{rig.settings.amqp_port}"
            servers = configured({"RMQCLUSTER_SERVERS": url, "RMQCLUSTER_PASSWORD_FILE": str(file)}, None)
            through_any(servers, lambda channel: channel.basic_qos(), "no login")

        old_stamp = provision(old=longer)
        log_in("old", longer)
        with pytest.raises(Refused):
            with_the_file("old")

        assert provision(old=from_file) != old_stamp  # so the lease holder provisions by itself
        log_in("old", "pw")
        with_the_file("old")
        account = Account("old", Secret(from_file), Rights.ADMINISTRATOR)
        RoundTrip("127.0.0.1", rig.settings.amqp_port, "/fog", account).check()
