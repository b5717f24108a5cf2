"""Notifications to the operator, by webhook or mail. `supervisor/run/notifier.py` has the threads that drive them.

`conditions.py` and `reminders.py` decide what is worth reporting, and `outbox.py` which member reports it.
`messages.py` and `formats.py` write the message, and `delivery.py` has a child process, `courier.py`, send it.
"""
