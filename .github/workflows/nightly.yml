# Runs all checks, and beside them a search with fresh seeds, which prints how to repeat each failure.
name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  make:
    strategy:
      fail-fast: false
      matrix:
        target: [test-full, soak]
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    container:
      image: python:3.14-bookworm # the Python of the images; .ci/packages names the packages of Debian 12
      # The tests make namespaces, mounts, loop devices and containers, and need a real file system in /var/tmp.
      options: --privileged --init --cgroupns=host --volume /dev:/dev --volume /var/tmp --volume /tmp
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the upgrades run earlier releases from the history
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: make ${{ matrix.target }} MINUTES=240
      - if: always()
        uses: actions/upload-artifact@v7
        with:
          name: results-${{ matrix.target }}
          path: .git/test-results
          include-hidden-files: true
