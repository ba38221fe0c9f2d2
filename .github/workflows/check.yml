# Formatting, lints and tests. The full suite, .ci/run, needs Debian and root.
name: check

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: check-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      # Both save disk space.
      CARGO_INCREMENTAL: "0"
      CARGO_PROFILE_TEST_DEBUG: "0"
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install the toolchain and the shells of the completion tests
        run: |
          rustup toolchain install 1.95 --profile minimal --component clippy,rustfmt
          rustup default 1.95
          sudo apt-get -q update
          sudo apt-get -q install -y --no-install-recommends fish zsh
      # GitHub sets CI=true, so a missing prerequisite fails its test unless it is listed here. Only .ci/run provides these.
      - name: cargo xtask check
        env:
          RETCD_OPTIONAL: etcd root shared weed
        run: cargo xtask check
