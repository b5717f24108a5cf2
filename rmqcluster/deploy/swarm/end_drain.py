"""Ends the drain of the workers in the given containers at once.

Swarm cannot shorten the stop grace period of a running container, but a second SIGTERM ends a worker's drain.

It runs in a job on the workers' host, with access to that host's Docker engine. The command line starts it as
`python3 -m rmqcluster.swarm.end_drain CONTAINER…`, which is the name that this module had before it moved into
`deploy`. The job uses the image of the workers that are draining, which may be of an earlier release that has only the
old name. Later releases redirect the old name to this file (`rmqcluster/_moved.py`), so it works in both.
"""

import sys
from urllib.parse import quote

from rmqcluster.deploy.swarm.volumes import ask_engine

if __name__ == "__main__":
    for container in sys.argv[1:]:
        # The answer is ignored, because the container may be gone by now.
        ask_engine("POST", f"/containers/{quote(container, safe='')}/kill?signal=SIGTERM")
