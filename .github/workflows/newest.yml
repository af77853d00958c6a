# nuntwist uses private names of Twisted and Autobahn, which any of their releases may change.
name: newest Twisted and Autobahn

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
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: make .venv/.test-installed
      # This deliberately goes beyond the pins and the upper bounds of pyproject.toml.
      - run: .venv/bin/python -m pip install --upgrade "twisted[tls]" autobahn txaio
      - run: make --keep-going test-smoke test-unit
      - run: .venv/bin/python -m pytest tests/integration/network
