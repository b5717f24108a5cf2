"""The backup service, `restore`, `backup list` and the status in virtual time, under seeded faults.

The product's code runs from the commands and the service's loop down to the requests that reach a broker or a storage.
`cluster.py` and `place.py` answer those. `ledger.py` notes what really happened, and `judge.py` compares the two.
"""
