"""The repository's files that an installed rmqcluster needs. They are links in a checkout, and copies in a wheel.

They have the same names below `ROOT` as at the top of the repository. In the members' image, `ROOT` has none of them.
"""

from pathlib import Path

ROOT = Path(__file__).resolve().parent
