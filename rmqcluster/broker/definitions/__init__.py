"""RabbitMQ's definitions as data: the operator's file, its checks, and the state that it asks for.

`reading.py` and `mistakes.py` check the file. `desired.py` and `wanted_rows.py` add rmqcluster's own accounts and
policies, and `comparison.py` compares the result with a broker's definitions (`live.py`). `conversion.py` and the
`translation` modules work out what converting a classic queue to a quorum queue involves.
"""
