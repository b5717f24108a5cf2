"""The rigs are those of the demo's, the Swarm's and the plain hosts' own tests."""

import sys
from pathlib import Path

sys.path += [str(Path(__file__).parents[1] / rig) for rig in ("matrix", "swarm", "hosts")]
