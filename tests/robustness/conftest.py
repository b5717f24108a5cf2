"""The drivers use the rigs of the other suites."""

import logging
import sys
from pathlib import Path

import pytest

pytest.register_assert_rewrite("robustness.faults", "robustness.validator")  # their failures show the values
pytest.register_assert_rewrite("robustness.changes", "robustness.greetings", "robustness.life", "demo_checks")
sys.path += [str(Path(__file__).parents[1] / rig) for rig in ("integration", "matrix", "swarm")]
logging.getLogger("pika").setLevel(logging.CRITICAL)  # every lost connection would be ten lines
