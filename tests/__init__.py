"""The tests mirror the packages. Suites of the whole system have directories of their own."""
