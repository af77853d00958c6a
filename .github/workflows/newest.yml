# An installation with pip ignores the pins, so a release of any dependency can break it.
name: newest dependencies

on:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    env:
      PINS: ""
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make .venv/.test-installed
      - name: Upgrade the packages that have an upper bound in pyproject.toml beyond that bound
        run: grep -oP '"\K[^"<>]+(?=>=[^"]*,<)' pyproject.toml | xargs .venv/bin/python -m pip install --upgrade
      - run: make --keep-going test-smoke test-unit
      - run: .venv/bin/python -m pytest tests/integration/network
