"""The drivers use the rigs of the other suites."""

import logging

import pytest

pytest.register_assert_rewrite("robustness.faults", "robustness.validator")  # their failures show the values
pytest.register_assert_rewrite("robustness.changes", "robustness.greetings", "robustness.life", "demo_checks")
logging.getLogger("pika").setLevel(logging.CRITICAL)  # every lost connection would be ten lines
