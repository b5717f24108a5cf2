"""The functions of `test_cluster_idempotent`, which marks their definitions: earlier releases must import this."""

import time

from rmqcluster.tasks import task


@task(retries=1)
def linger():
    time.sleep(600)


@task
def square(number):
    return number * number


@task
def cube(number):
    return number**3
