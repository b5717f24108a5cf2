"""Which boots import their first account. `tests/broker/admin/test_strict_logins.py` tries that on real brokers."""

from dataclasses import replace

import pytest

from rmqcluster.base.config.settings import Paths
from rmqcluster.broker.conf import first_account, generated
from rmqcluster.cluster.core.model import JoinMode, Purpose
from rmqcluster.cluster.core.records import Boot
from tests.support.builders.broker_given import SETTINGS

VALIDATOR = ("rabbitmq.conf", "credential_validator.min_length = 100\n")


@pytest.mark.parametrize(
    ("file", "text", "purpose", "join", "imports"),
    [
        (*VALIDATOR, Purpose.FOUND, JoinMode.BOOT, True),
        (*VALIDATOR, Purpose.JOIN, JoinMode.RABBITMQCTL, True),
        (*VALIDATOR, Purpose.JOIN, JoinMode.BOOT, False),
        (*VALIDATOR, Purpose.DATA, JoinMode.RABBITMQCTL, False),
        ("advanced.config", "[{rabbit, [{credential_validator, []}]}].", Purpose.FOUND, JoinMode.BOOT, True),
        ("rabbitmq.conf", "heartbeat = 5\n", Purpose.FOUND, JoinMode.BOOT, False),
    ],
)
def test_only_a_blank_broker_that_boots_alone_with_a_validator_imports_it(tmp_path, file, text, purpose, join, imports):
    (tmp_path / file).write_text(text)
    paths = Paths(
        config_file=tmp_path / "rabbitmq.conf",
        config_files=tmp_path / "conf.d",
        advanced_config=tmp_path / "advanced.config",
    )
    settings = replace(SETTINGS, paths=paths, policy=replace(SETTINGS.policy, join=join))
    (tmp_path / generated.GENERATED).touch()

    first_account.write(tmp_path, settings, Boot(purpose, "c1"), generated.operators(settings))

    assert ("load_definitions" in (tmp_path / generated.GENERATED).read_text()) is imports
