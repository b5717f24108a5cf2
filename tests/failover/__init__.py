"""A failover under load, counted message by message."""

import sys
from pathlib import Path
