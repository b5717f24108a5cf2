"""The commands that set up, change and remove a cluster of any kind.

A stack's work needs Docker's SDK, which the image does not have, so it is imported where it is done.
"""
