"""The scheduler, which hands tasks to workers: its process, the rounds of its leader, and its rules."""
