"""The broker's configuration: reads and checks the operator's files, and generates rmqcluster's own.

`operator_conf.py` parses `rabbitmq.conf`, `generated.py` writes the files that a broker boots with, and `review.py` and
`validation.py` look for mistakes. `haproxy.py` writes the configuration of the proxy in front of the brokers.
"""
