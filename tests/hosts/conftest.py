"""Keeps the output of a failed test readable."""

import logging

logging.getLogger("pika").setLevel(logging.CRITICAL)  # every lost connection would be ten lines
