name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
          cache: pip
          cache-dependency-path: constraints.txt
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - run: make test
      - run: make test-long
      # A test is skipped if the runner lacks a program that it needs.
      - run: make test-system

  # This job installs the engines and the browsers, and builds the site.
  complete:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    # .ci/run installs Debian's packages. Its tests mount file systems and start containers.
    container:
      image: node:26-bookworm
      options: --privileged --init --shm-size=2g
      volumes:
        - /dev:/dev
        - temporary:/tmp
    steps:
      - uses: actions/checkout@v5
        with:
          # The test of an upgrade takes the previous release from the history.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/run
