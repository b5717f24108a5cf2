"""The demo: a real cluster with its own Redis on this machine, without containers. The tests use the same code.

`layout.py` describes its directory and `state.py` its record. `acts.py` creates, starts and stops it, and `change.py`
and `platform.py` change it by a rollout.
"""
