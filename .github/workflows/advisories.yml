# Checks the dependencies against the RustSec advisory database. This is not part of .ci/run,
# because it needs the network, and its result can change without a commit.
name: Advisories

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 5 * * *"

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: rustup toolchain install
      - run: tests/setup lint
      - run: PATH="$PWD/target/tools/bin:$PATH" cargo-deny --locked check advisories
