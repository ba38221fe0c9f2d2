# Runs .ci/run in the privileged container of .ci/container, the tests on arm64, and the client's unit tests on macOS and Windows.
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
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: ${{ runner.temp }}/micromamba
          init-shell: none
      - run: .ci/container .ci/run
        env:
          MICROMAMBA: ${{ runner.temp }}/micromamba

  arm64:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup toolchain install 1.100 --profile minimal
      # Tests that need etcd, root or another tool are skipped.
      - run: CI=false cargo +1.100 test --locked --workspace

  client:
    strategy:
      fail-fast: false
      matrix:
        system: [macos-15, windows-2025]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup toolchain install 1.100 --profile minimal
      - run: cargo +1.100 test --locked --package retcd-client --lib
