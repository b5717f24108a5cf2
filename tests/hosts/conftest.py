"""The network is that of the failure matrix."""

import logging
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1] / "matrix"))
logging.getLogger("pika").setLevel(logging.CRITICAL)  # every lost connection would be ten lines
