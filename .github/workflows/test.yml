# The gate for every change, and each part of the long run once a week. docs/internals/testing.md describes both.
name: test

on:
  push:
  pull_request:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

defaults:
  run:
    shell: bash

jobs:
  plan:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      commands: ${{ steps.list.outputs.commands }}
    steps:
      - uses: actions/checkout@v5
      - id: list
        run: |
          if [[ $GITHUB_EVENT_NAME = push || $GITHUB_EVENT_NAME = pull_request ]]; then
            commands='[".ci/run"]'
          else
            parts=$(scripts/test --parts)
            commands=$(jq -Rnc '[inputs | "scripts/test --long " + .]' <<< "$parts")
          fi
          echo "commands=$commands" >> "$GITHUB_OUTPUT"

  test:
    needs: plan
    name: ${{ matrix.command }}
    strategy:
      fail-fast: false
      matrix:
        command: ${{ fromJSON(needs.plan.outputs.commands) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The scripts install what they need only as root on Debian. Tests create namespaces, and orphaned nodes need an init to reap them.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # earlier releases are built from the history
          persist-credentials: false
      - name: Let root use the runner's checkout
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: actions/setup-go@v6
        with:
          go-version-file: tests/clients/table/go/go.mod
          cache: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install Python, GCC and Java, of which Debian's are too old
        run: |
          micromamba create -q -y -p /opt/tools -c conda-forge python=3.15 gcc=16 openjdk=25 maven
          echo /opt/tools/bin >> "$GITHUB_PATH"
      - run: scripts/test --install
      - run: ${{ matrix.command }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ strategy.job-index }}
          path: target/test-logs
