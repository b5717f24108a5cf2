"""What every program is told, and how it reports. A message is its publisher's name and the time."""

import os
import random
import time
import traceback

HOST = "127.0.0.1"
PORT = int(os.environ["PORT"])
USER = os.environ["ACCOUNT"]
PASSWORD = os.environ["PASSWORD"]
VHOST = os.environ["VHOST"]
URL = f"amqp://{USER}:{PASSWORD}@{HOST}:{PORT}/{VHOST}"
NAME = os.environ["NAME"]
PUBLISHES = os.environ["ROLE"] == "publisher"


def message():
    return f"{NAME} {time.time()}"


def pause_seconds():
    """Uneven, so that consumers who take turns hear from each publisher."""
    return random.uniform(0.1, 0.5)


def messages():
    while True:
        yield message()
        time.sleep(pause_seconds())


def received(body):
    with open(os.environ["RECEIVED"], "a") as file:
        file.write(f"{body.decode() if isinstance(body, bytes) else body}\n")


def again_and_again(work):
    while True:
        try:
            work()
        except Exception:
            traceback.print_exc(limit=1)
        time.sleep(1)
