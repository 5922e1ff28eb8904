name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    # Some tests compare our output with that of Debian 12's mdadm.
    container:
      image: python:3.15-slim-bookworm
      options: --init
    steps:
      - run: apt-get update -qq && apt-get install -qq -y git make procps python3 xz-utils
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the upgrade tests install earlier releases from the history
      - run: python3.15 -B -m tests.suites --only-tools
      - run: useradd --create-home tester && chown -R tester .
      - run: runuser -u tester -- make test
