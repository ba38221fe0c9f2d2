# Runs .ci/run. It needs Debian, and root with namespaces, loop devices and cgroups, so it gets a privileged container.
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
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ runner.temp }}/micromamba
          init-shell: none
      - name: .ci/run
        run: >
          docker run --rm --init --privileged --cgroupns=host
          --volume "$PWD:/retcd" --workdir /retcd --volume "$RUNNER_TEMP/micromamba:/usr/local/bin/micromamba:ro"
          --volume /tmp --volume /dev:/dev rust:1.95-bookworm
          bash -c 'git config --global safe.directory "*" && rustup component add clippy rustfmt
          && micromamba create -y -q -p /usr/local/go-env -c conda-forge go-nocgo && PATH=$PATH:/usr/local/go-env/bin .ci/run'
