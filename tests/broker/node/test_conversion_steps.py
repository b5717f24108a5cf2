"""Which broker runs a conversion's step."""

from unittest.mock import Mock

import pytest

from rmqcluster.broker.node.conversion_steps import ConversionSteps
from rmqcluster.errors import CommandFailed


def test_a_step_without_any_member_says_so():
    with pytest.raises(CommandFailed, match="lists no member"):
        ConversionSteps(Mock(), [], "run").renew()
