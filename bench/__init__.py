"""Measures rmqcluster against RabbitMQ's own means on this machine; `python -m bench` writes docs/benchmarks.md."""

import sys
from pathlib import Path

# `hostloss` measures on the machines of the failure matrix.
