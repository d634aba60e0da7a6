# Runs the first tier of the checks for each change. Both tiers run each night, before a release, and on request.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:
  workflow_call:
    inputs:
      all:
        description: Whether the second tier runs too.
        type: boolean
        default: false

permissions:
  contents: read

concurrency:
  group: ci-${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  first-tier:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          # tests/build-previous compiles an older commit.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/durahub
            ~/.cargo/registry
          key: checks-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'rust-toolchain.toml', 'tests/previous-commit') }}
          restore-keys: checks-
      - run: .ci/run
      - name: Keep only the dependencies in the cache
        run: cargo clean --workspace --target-dir ~/.cache/durahub/target

  groups:
    if: inputs.all || github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: List the groups of the second tier, and fail if there is none
        id: list
        shell: bash
        run: |
          names=$(.ci/run --help | sed -n 's/^Second tier://p' | jq --raw-input --slurp --compact-output '[scan("\\S+")]')
          test "$names" != '[]'
          echo "names=$names" >>"$GITHUB_OUTPUT"

  # Together, the groups could exceed the time and the disk of one runner.
  second-tier:
    needs: groups
    strategy:
      fail-fast: false
      matrix:
        group: ${{ fromJSON(needs.groups.outputs.names) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          # tests/build-previous compiles an older commit.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
      # Only the first tier saves the cache, because a group builds just a part of it.
      - uses: actions/cache/restore@v5
        with:
          path: |
            ~/.cache/durahub
            ~/.cargo/registry
          key: checks-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'rust-toolchain.toml', 'tests/previous-commit') }}
          restore-keys: checks-
      - run: .ci/run "$GROUP"
        env:
          GROUP: ${{ matrix.group }}

  other-systems:
    strategy:
      fail-fast: false
      matrix:
        runner: [windows-2025, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/cache@v5
        with:
          path: |
            target
            ~/.cargo/registry
          key: ${{ matrix.runner }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'rust-toolchain.toml') }}
      - run: cargo test --locked --no-fail-fast
      - name: Keep only the dependencies in the cache
        run: cargo clean --workspace
