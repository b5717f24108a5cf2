"""Real brokers with a credential validator, limits for clients, or logins by certificate only."""

from dataclasses import replace

import pytest

from rmqcluster.base.config.settings import Account, Rights, Secret
from rmqcluster.broker.account import MONITOR_USER, monitor_password
from rmqcluster.broker.admin.amqp_login import LoginAccount, LoginAddress, log_in
from rmqcluster.broker.admin.provision import Provisioner
from rmqcluster.broker.conf.generated import FOUNDING_VHOST
from rmqcluster.broker.erlang import as_json, json_answer
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.cluster.core.model import BrokerPhase, Purpose
from rmqcluster.cluster.core.records import Boot
from rmqcluster.operate import doctor_checks
from rmqcluster.operate.survey_probes import message_at
from tests.support.broker_rig import rigs
from tests.support.common import PATIENCE_SECONDS

pytestmark = [pytest.mark.broker, pytest.mark.slow]
HOST = "127.0.0.1"
VALIDATOR = "rabbit_credential_validator_password_regexp"
ADMIN = Account("admin", Secret("lower-case"), Rights.ADMINISTRATOR)
APPLICATION = Account("app", Secret("lower-case"), Rights.APPLICATION)


def configure(rig, key, term):
    rig.ctl.eval_json(json_answer(f"application:set_env(rabbit, {key}, {term})"))


def require_a_capital(rig):
    with (rig.base / "rabbitmq.conf").open("a") as file:
        file.write(f"\ncredential_validator.validation_backend = {VALIDATOR}\n")
        file.write("credential_validator.regexp = [A-Z]\n")


def test_a_cluster_is_founded_and_joined_with_a_validator_in_force():
    with rigs(2) as [founder, joiner]:
        require_a_capital(founder)
        require_a_capital(joiner)
        founder.start_ready()
        monitor = LoginAccount(MONITOR_USER, monitor_password(founder.settings.cookie), FOUNDING_VHOST)
        assert log_in(LoginAddress(HOST, founder.settings.amqp_port), monitor).outcome == "accepted"
        Provisioner(replace(founder.settings, accounts=(ADMIN,)), None, founder.ctl).provision("c1")

        restart = json_answer("[rabbit:stop(), rabbit:start()]")
        founder.ctl.eval_json(restart, deadline_seconds=PATIENCE_SECONDS)
        joiner.start_ready(Boot(Purpose.JOIN, "c1", target=founder.settings.node, committed=True))

        assert FOUNDING_VHOST not in joiner.ctl.eval_json(json_answer("rabbit_vhost:list_names()"))
        add_user = 'element(1, rabbit_auth_backend_internal:add_user(<<"weak">>, <<"weak">>, <<"t">>))'
        assert founder.ctl.eval_json(json_answer(add_user)) == "error"


def test_a_validator_that_fails_the_boot_of_an_unexpectedly_blank_disk_is_named_as_a_lasting_cause():
    with rigs() as [rig]:
        require_a_capital(rig)
        rig.start(Boot(Purpose.DATA, "c1"))
        rig.until(BrokerPhase.DOWN)
        [ending] = rig.process.state().exits
        assert "credential_validator rejects" in ending.reason, rig.lines
        assert ending.configuration


def test_what_commands_make_of_a_broker_that_becomes_ever_stricter():
    with rigs() as [rig]:
        rig.start_ready()
        settings = replace(rig.settings, accounts=(ADMIN, APPLICATION))
        address = f"{HOST}:{settings.amqp_port}"

        configure(rig, "credential_validator", f'[{{validation_backend, {VALIDATOR}}}, {{regexp, "[A-Z]"}}]')
        Provisioner(settings, None, rig.ctl).provision("c1")
        rig.ctl.eval_json(Modules("rmqcluster_cookie").call("set_password", as_json(MONITOR_USER), as_json("0a1b")))
        monitor = LoginAccount(MONITOR_USER, Secret("0a1b"), settings.vhost)
        assert log_in(LoginAddress(HOST, settings.amqp_port), monitor).outcome == "accepted"

        rotated = replace(ADMIN, password=Secret("not in force yet"))
        for accounts, outcome in {(rotated, APPLICATION): "delivered", (rotated,): "untested", (): "untested"}.items():
            assert message_at(replace(settings, accounts=accounts), "amqp", address).outcome == outcome
        assert [finding.level for finding in doctor_checks.client(settings, "app", address)] == ["ok"]

        configure(rig, "channel_max", 1)
        check = message_at(settings, "amqp", address)
        assert (check.outcome, "could not open two channels" in check.detail) == ("refused", True)

        configure(rig, "auth_mechanisms", "['AMQPLAIN']")  # like EXTERNAL, but it needs no TLS
        [finding] = doctor_checks.client(settings, None, address)
        assert (finding.level, "does not offer the mechanism PLAIN" in finding.found) == ("unknown", True)
