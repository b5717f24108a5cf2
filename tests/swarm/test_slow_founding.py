"""A first `up` on a host so slow that Redis keeps stalling."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from stack import BROKERS, NAME, REDIS, WHOLE_SECONDS, Stack
from support import wait_until

pytestmark = [pytest.mark.timeout(900), pytest.mark.release]


def test_a_founding_survives_the_stalls_of_redis(single, tmp_path):
    host = single.manager
    stack = Stack(single, tmp_path, TASKS="no", POSTGRES="no", PROXY="0")

    def containers(*services):
        return host.docker("ps", "--quiet", *(f"--filter=name={NAME}_{name}.1" for name in services)).split()

    def foundings():
        return sum(host.docker("logs", member).count("the founding claim is mine") for member in containers(*BROKERS))

    with ThreadPoolExecutor() as pool:
        up = pool.submit(stack.make, "up")
        wait_until(lambda: foundings() or up.done(), WHOLE_SECONDS, "a founding begins")
        [redis] = containers(REDIS)
        for seconds in (2, 5, 2):
            host.docker("pause", redis)
            time.sleep(seconds)
            host.docker("unpause", redis)
            time.sleep(2)
        up.result()
    assert foundings() == 1
