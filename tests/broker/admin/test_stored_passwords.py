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


def test_a_stored_password_stays_until_its_file_is_saved_anew(tmp_path: Path) -> None:
    """A new account gets the password alone. The client logs in to both with the same file."""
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

        assert provision(old=longer) == provision(old=from_file)
        provision(old=from_file, new=from_file, other="another")
        log_in("old", longer)
        log_in("new", "pw")
        for name in ("old", "new") * 5:
            with_the_file(name)
        for name in ("old", "new"):
            account = Account(name, Secret(from_file), Rights.ADMINISTRATOR)
            RoundTrip("127.0.0.1", rig.settings.amqp_port, "/fog", account).check()
        with pytest.raises(Refused):
            with_the_file("other")

        provision(old="pw")
        log_in("old", "pw")
