"""Rolling update from 0.18.2: that release runs this program with `STACK`, or with `--is-free VOLUME`."""

import sys

from rmqcluster.base.retry import Retry
from rmqcluster.deploy.swarm import host_job
from rmqcluster.deploy.swarm.facts import STACK_LABEL

if __name__ == "__main__":
    if sys.argv[1] == "--is-free":
        sys.exit(host_job.check_unused(sys.argv[2]))
    label = f"{STACK_LABEL}={sys.argv[1]}"
    sys.exit(Retry(60.0, 1.0).until(lambda: host_job.remove_volumes(label), lambda code: code != host_job.IN_USE))
