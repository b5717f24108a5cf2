"""The worker, which runs the tasks that the scheduler offers through RabbitMQ, within limits. It needs no database.

A worker is a tree of processes:

- the worker itself (`worker.py`) talks to the brokers;
- each of its slots (`slot.py`) is a process that starts tasks and enforces their limits;
- a slot's warm process (`warm.py`) imports the application's modules once;
- a child of the warm process (`call.py`) calls the functions.
"""
