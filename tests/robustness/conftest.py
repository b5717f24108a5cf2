"""Keeps the output of a failed test readable."""

import logging

import pytest

# Their failures show the values.
pytest.register_assert_rewrite(*(f"tests.robustness.{name}" for name in ("changes", "faults", "greetings", "life")))
pytest.register_assert_rewrite("tests.support.clusters.demo_checks", "tests.support.drivers.validator")
logging.getLogger("pika").setLevel(logging.CRITICAL)  # every lost connection would be ten lines
