"""What clients, schedulers and workers agree on: messages, queues, timing, and how a task's function is called."""
