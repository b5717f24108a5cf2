"""The network is that of the failure matrix."""

import logging

logging.getLogger("pika").setLevel(logging.CRITICAL)  # every lost connection would be ten lines
