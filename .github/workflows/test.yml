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
        python: ["3.11", "3.15"]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
          cache: pip
          cache-dependency-path: constraints.txt
      - run: make test
      # Measuring coverage costs little from Python 3.14 on.
      - run: make test-long
        if: matrix.python == '3.15'
      # A test is skipped if the runner lacks a program that it needs.
      - run: make test-system
        if: matrix.python == '3.11'

  # This job installs the engines and the browsers, builds the site, and tries the lowest versions.
  complete:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    # .ci/run installs Debian's packages. Its tests mount file systems and start containers.
    container:
      image: node:22-bookworm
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
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/run
