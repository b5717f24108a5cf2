"""Rolling update from 0.18.2: that release ends the drain of workers with this program."""

import sys

from rmqcluster.deploy.swarm import host_job

if __name__ == "__main__":
    sys.exit(host_job.end_drain(*sys.argv[1:]))
