"""The functions of `test_cluster_idempotent`."""

import time

from rmqcluster.tasks import task


@task(idempotent=True, retries=1)
def linger():
    time.sleep(600)


@task(idempotent=True)
def square(number):
    return number * number


@task
def cube(number):
    return number**3
