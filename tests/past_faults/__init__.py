"""Faults that this project once had, each as a patch that puts it back and the test that has to catch it."""
