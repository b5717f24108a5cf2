"""Tests of the project's own tools: test runners, rigs, benchmarks and releases."""
