# Runs all checks, and in parallel a soak test with new random seeds, which prints how to reproduce each failure.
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
      image: python:3.15-bookworm # same Python as the release images; .ci/packages uses Debian 12 package names
      # The tests create namespaces, mounts, loop devices and containers, and need a real file system in /var/tmp.
      options: --privileged --init --cgroupns=host --volume /dev:/dev --volume /var/tmp --volume /tmp
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade tests check out earlier releases from the git history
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
