"""`make test-all`: every suite, with a record of how each file last did."""
