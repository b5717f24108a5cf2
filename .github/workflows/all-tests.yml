name: All tests

on:
  schedule:
    - cron: "41 0 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: all-tests # each run goes on from the records of the one before

jobs:
  oldest:
    runs-on: ubuntu-24.04
    timeout-minutes: 355 # GitHub ends a job after 360
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0
      - uses: actions/cache/restore@cdf6c1fa76f9f475f3d7449005a359c84ca0f306 # v5.0.3
        with:
          path: .test-results
          key: test-results-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: test-results-
      - run: sudo scripts/in-fresh-clone.sh env TEST_RESULTS="$PWD/.test-results" make test-all MINUTES=240
        timeout-minutes: 340 # the last test may end, and the records are saved even if it does not
      - uses: actions/cache/save@cdf6c1fa76f9f475f3d7449005a359c84ca0f306 # v5.0.3
        if: always()
        with:
          path: .test-results
          key: test-results-${{ github.run_id }}-${{ github.run_attempt }}
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        if: always()
        with:
          path: .test-results/
          include-hidden-files: true
          name: test-results-${{ github.run_attempt }}
