# Runs all checks that a change must pass.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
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
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/durahub
            ~/.cargo/registry
          key: checks-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'rust-toolchain.toml', 'tests/previous-commit') }}
          restore-keys: checks-
      # The tests of full disks mount small file systems in user namespaces.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/run
