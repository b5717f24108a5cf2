"""A stack whose members do not sign their records in Redis."""

from types import SimpleNamespace
from typing import Any

import pytest

from rmqcluster.deploy.swarm.compose.stack_file import RENDERED_LABEL
from rmqcluster.deploy.swarm.deploy.up import prepare
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, ROLE_LABEL
from rmqcluster.errors import ConfigurationError


def test_members_that_sign_nothing_are_not_replaced_one_by_one() -> None:
    """`make up` touches nothing, and says how the stack goes over."""
    older = SimpleNamespace(
        labels={ROLE_LABEL: BROKER_ROLE, RENDERED_LABEL: '{"environment": {"REDIS_HOST": "redis"}}'}
    )
    engine: Any = SimpleNamespace(services=lambda _: {"rabbitmq1": older})
    here: Any = SimpleNamespace(stack="fog")

    with pytest.raises(ConfigurationError, match="`rmqcluster down`, then `rmqcluster up`"):
        prepare(here, engine)
