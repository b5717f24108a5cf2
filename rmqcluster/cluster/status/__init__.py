"""The status of the cluster: one record made from everything that could be read, and its text. All of it is pure.

`summary.py` is the entry point, and `model.py` has the records that go in and come out.
"""
