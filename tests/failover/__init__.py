"""A failover under load, counted message by message."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1]))  # as under pytest, where the rigs import each other from there
