"""The backup service, which makes a restore point at every interval.

Several instances run, each on a host of its own. `deciding/turn.py` decides which of them works, `loop.py` when it
does, and `maker.py` makes one point. Only an instance that works keeps an Erlang VM.
"""
