"""Migrates vhosts from another broker, the *source*, into this cluster (the `migrate` command).

The source's definitions are copied. Then the *forwarder*, a process beside the lease holder, keeps moving the source's
messages here until the operator finishes or aborts the migration. The *journal*, a global parameter in this cluster,
tells the forwarder what to do.

The forwarder is not a shovel, which would need a plugin and a CA file on each member, compete with the queue's
consumers, and miss a deleted target. It has its own account at the source, so the administrator's password is never
stored. Its lock is an exclusive queue there: the source frees that when it requeues a dead forwarder's messages, so the
next forwarder keeps their order.
"""
