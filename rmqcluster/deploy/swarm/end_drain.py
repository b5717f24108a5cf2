"""`python3 -m rmqcluster.swarm.end_drain CONTAINER…` beside one host's engine: these workers stop draining now.

Swarm cannot shorten the grace period of a container that runs, but a second SIGTERM ends a worker's drain.
The command line runs it by this name in images of other versions, too.
"""

import sys
from urllib.parse import quote

from rmqcluster.deploy.swarm.volumes import ask_engine

if __name__ == "__main__":
    for container in sys.argv[1:]:
        ask_engine("POST", f"/containers/{quote(container, safe='')}/kill?signal=SIGTERM")  # it may be gone by now
