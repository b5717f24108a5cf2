name: Official images

on:
  push:
    branches: [main]
  schedule:
    - cron: "23 4 * * 1" # the images change even if this repository does not
  workflow_dispatch:

permissions:
  contents: read

jobs:
  smoke:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0
      - run: sudo scripts/in-fresh-clone.sh make test-swarm SMOKE=1 SUITE=official

  compose:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0
      # As a user does it, with BuildKit and the runner's own Compose. The tests' hosts build from a cache.
      - run: docker compose -f compose.dev.yml up --wait
      - run: docker compose -f compose.dev.yml down --volumes
      - run: sudo scripts/in-fresh-clone.sh make test-swarm ROW=shipped SUITE=official
