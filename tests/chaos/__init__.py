"""Random faults under load, by a seed: nothing that was confirmed may be lost, and all is whole in the end."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1]))  # as under pytest, where the rigs import each other from there
