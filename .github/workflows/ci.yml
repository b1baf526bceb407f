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
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the rolling upgrade test checks out an earlier release from the git history
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      # The tests need root to create the network namespaces that simulate hosts.
      - run: sudo env "PATH=$PATH" "PYTHON=$(command -v python)" .ci/run

  arm64:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: sudo .ci/packages quick
      - run: sudo env "PATH=$PATH" "PYTHON=$(command -v python)" make test-quick

  # Tests the `trilith` command on macOS and Windows, which cannot run a cluster. The `gate` job runs the parts of the
  # scenario that need a cluster, with the Linux-only calls hidden from the command.
  command:
    strategy:
      fail-fast: false
      matrix:
        system: [macos-15, windows-2025]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: python -m pip install --only-binary ":all:" --constraint constraints.txt .
      - run: trilith ls --help
      - run: python tests/laptop/scenario.py
