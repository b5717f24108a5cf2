"""`make test-all` and `make test-release`: the suites, with a record of how each test last did."""
