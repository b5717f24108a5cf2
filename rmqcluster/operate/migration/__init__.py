"""Migrates vhosts from another broker, the *source*, into this cluster (the `migrate` command).

The source's definitions are copied. Then the *forwarder*, a process beside the lease holder, keeps moving the source's
messages here until the operator finishes or aborts the migration. The *journal*, a global parameter in this cluster,
tells the forwarder what to do.
"""
