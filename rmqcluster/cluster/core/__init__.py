"""The records that describe a cluster, and the functions that draw conclusions from them.

All of it is pure: it uses no clock, I/O or randomness, and no third-party library. So it gives the same results in
production and in the simulation.
"""
