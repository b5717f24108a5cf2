"""What clients, schedulers and workers agree on: messages, queues, pace, and how a function is called."""
