"""Rolling update from 0.18.2: that release asks a scheduler with this program what its workers still run."""

import json
import sys

from rmqcluster.deploy.swarm import draining_tasks

if __name__ == "__main__":
    json.dump(draining_tasks.find(), sys.stdout)
