"""Consumers that move numbered messages from queue to queue, and acknowledge each only once its copy is confirmed."""

import multiprocessing
import re
import time
from contextlib import contextmanager

import pika

NUMBER = re.compile(rb"<#(\d{7})#>")


def body(number, size=0):
    return (b"<#%07d#>" % number).ljust(size)


def properties(number):
    return pika.BasicProperties(delivery_mode=2, priority=9 if number % 10 == 0 else None)


@contextmanager
def moving(server, routes, *, at_once=1, pause_seconds=0.0):
    """Runs a process for each source and target in `routes`. Yields a function that counts the moves."""
    context = multiprocessing.get_context("spawn")
    moves = context.Value("q")
    login = pika.PlainCredentials(server.user, server.password)
    parameters = pika.ConnectionParameters(server.host, server.port, server.vhost, login, heartbeat=0)
    processes = [
        context.Process(target=_move, args=(parameters, *route, at_once, pause_seconds, moves)) for route in routes
    ]
    for process in processes:
        process.start()
    try:
        yield lambda: moves.value
        assert all(process.is_alive() for process in processes)
    finally:
        for process in processes:
            process.kill()
            process.join()


def _move(parameters, source, target, at_once, pause_seconds, moves):
    connection = pika.BlockingConnection(parameters)
    consuming, publishing = connection.channel(), connection.channel()
    consuming.basic_qos(prefetch_count=4 * at_once)
    publishing.tx_select()
    tags = []
    for method, _, data in consuming.consume(source, inactivity_timeout=0.05):
        if method:
            publishing.basic_publish("", target, data, properties(int(NUMBER.match(data)[1])))
            tags.append(method.delivery_tag)
        if tags and (not method or len(tags) == at_once):
            publishing.tx_commit()
            consuming.basic_ack(tags[-1], multiple=True)
            with moves.get_lock():
                moves.value += len(tags)
            tags = []
            time.sleep(pause_seconds)
