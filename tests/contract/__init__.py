"""The contract: what rmqcluster assumes of RabbitMQ's internals, tried on one broker. `make test-contract` runs it.

Each test is named after an assumption. It lets ordinary clients create a state, and has rmqcluster's own code read
or change that. No limit on the version applies here, so a series that rmqcluster does not know yet can be tried.
"""
