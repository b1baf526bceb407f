name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the rolling upgrade runs an earlier release from the history
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      # Root makes the network namespaces that stand for hosts.
      - run: sudo env "PATH=$PATH" .ci/run

  # These runners cannot run a cluster. The gate runs the rest of the scenario, with the calls of Linux hidden.
  command:
    strategy:
      fail-fast: false
      matrix:
        system: [macos-15, windows-2025]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: python -m pip install --only-binary ":all:" --constraint constraints.txt .
      - run: trilith ls --help
      - run: python tests/laptop/scenario.py
