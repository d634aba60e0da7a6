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
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          # tests/build-previous compiles an older commit.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 22
      - uses: actions/setup-dotnet@v5
        with:
          # The SDK 10 builds everything. The SDK 8 brings the runtimes of .NET and ASP.NET Core that the tests run on.
          dotnet-version: |
            8.0.x
            10.0.x
      - uses: mamba-org/setup-micromamba@v3
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/durahub
            ~/.cargo/registry
          key: checks-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'rust-toolchain.toml', 'tests/previous-commit') }}
          restore-keys: checks-
      # The tests of full disks mount small file systems in user namespaces.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/run ${ALL:+--all}
        env:
          ALL: ${{ (inputs.all || github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && 'yes' || '' }}
      - name: Keep only the dependencies in the cache
        run: cargo clean --workspace --target-dir ~/.cache/durahub/target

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
