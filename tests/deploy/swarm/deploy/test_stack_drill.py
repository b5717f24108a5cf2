"""When a drill in the stack is given another password."""

import json

import pytest

from rmqcluster.deploy.swarm.deploy.drill import common_secret
from tests.deploy.swarm.stack_fakes import service


def member(secret):
    mounts = [{"SecretName": "cookie", "File": {"Name": "rabbitmq_erlang_cookie"}}]
    mounts += [{"SecretName": secret, "File": {"Name": "mq_admin_pass"}}] if secret else []
    return service("rabbitmq1", template=json.dumps([{"ContainerSpec": {"Secrets": mounts}}, []]))


@pytest.mark.parametrize(
    ("secrets", "common"),
    [(("old",) * 3, "old"), (("new", "new", "old"), ""), (("new",) * 3, "new"), ((None,) * 3, ""), ((), "")],
)
def test_a_password_counts_only_once_every_member_has_it(secrets, common):
    assert common_secret(map(member, secrets)) == common
