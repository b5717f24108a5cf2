"""The commands that set up, change and remove a cluster of any kind.

The code for stacks needs Docker's SDK, which the image does not have. So it is imported inside the functions that use
it.
"""
