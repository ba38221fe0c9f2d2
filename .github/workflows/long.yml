# Runs .ci/long every week, with the full counts. Each step gets its own job, because a job may take at most six hours.
name: long

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: long-${{ github.ref }}

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: |
          steps=$(.ci/long --list | jq -cRn '[inputs]')
          echo "steps=$steps" >>"$GITHUB_OUTPUT"

  long:
    needs: list
    name: ${{ matrix.step }}
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list.outputs.steps) }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # The step `upgrade` builds the last release from the history.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: ${{ runner.temp }}/micromamba
          init-shell: none
      # This limit leaves time to upload the logs.
      - timeout-minutes: 330
        run: .ci/container .ci/long "$STEP"
        env:
          MICROMAMBA: ${{ runner.temp }}/micromamba
          RETCD_CI_FULL: "1"
          STEP: ${{ matrix.step }}
      # The files belong to root, and data directories are private.
      - if: failure()
        run: sudo tar --sparse -czf "$RUNNER_TEMP/logs.tar.gz" -C target long
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs-${{ matrix.step }}
          path: ${{ runner.temp }}/logs.tar.gz
