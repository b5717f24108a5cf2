"""The scheduler: its process, its leader's rounds and its rules."""
