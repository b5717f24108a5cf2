"""A worker with remote control, gossip and mingle, and a publisher that sends the next task after an error."""

import common
from celery import Celery

app = Celery("with_celery", broker=common.URL)


@app.task(name="receive")
def receive(body):
    common.received(body)


def publish():
    for body in common.messages():
        receive.delay(body)


if __name__ == "__main__":
    if common.PUBLISHES:
        common.again_and_again(publish)
    app.worker_main(["worker", "--hostname", common.NAME, "--concurrency", "1"])
