name: New seeds

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  seeds:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0
      # Each run has seeds of its own, and a repeated run has the same again.
      - run: sudo scripts/in-fresh-clone.sh make sim SEEDS=10000 FROM="$((10000000 + 10000 * GITHUB_RUN_NUMBER))"
