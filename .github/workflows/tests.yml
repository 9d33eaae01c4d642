# Runs .ci/run for every change, and each part of run/long.sh every night.
name: tests

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

# A new commit of a pull request ends the run of the earlier one.
concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  commit:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The scripts install Debian's packages as root, and make network namespaces.
    # The emulator of links needs a TUN device and a higher priority.
    container:
      image: rust:1.95-bookworm
      options: >-
        --init --shm-size 2g --device /dev/net/tun
        --cap-add SYS_ADMIN --cap-add NET_ADMIN --cap-add SYS_PTRACE --cap-add SYS_NICE
        --security-opt apparmor=unconfined
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 20
      # .ci/run sees the checkout under another path.
      - run: git config --global --add safe.directory '*'
      - run: .ci/run

  parts:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: |
          names=$(run/long.sh --list | jq --compact-output --null-input --raw-input '[inputs]')
          echo "names=$names" >> "$GITHUB_OUTPUT"

  # All parts together would exceed the six hours of a job.
  long:
    needs: parts
    strategy:
      fail-fast: false
      max-parallel: 6
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.names) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    # The tests of the packages run containers inside this one.
    container:
      image: rust:1.95-bookworm
      options: --init --shm-size 2g --privileged
    env:
      PART: ${{ matrix.part }}
      NEEDS_ADVISORIES: "1"
    steps:
      # The part 'upgrade' builds released commits.
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$PWD"
      - run: run/long.sh "$PART"
