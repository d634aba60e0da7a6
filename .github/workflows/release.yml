# Builds, tests and publishes all packages for a tag such as v0.1.4. docs/internals/releases.md#publish-a-release
# lists what the repository needs for this. A manual run builds and tests everything, and publishes nothing.
name: Release

on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tag:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: deploy/packages/publish check-tag "$GITHUB_REF_NAME"
        if: github.event_name == 'push'

  checks:
    needs: tag
    uses: ./.github/workflows/ci.yml
    with:
      all: true

  build:
    needs: tag
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15, macos-15-intel]
    runs-on: ${{ matrix.runner }}
    # The program is compiled twice.
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 22
      - uses: actions/setup-python@v6
        with:
          python-version: "3.12"
      - uses: actions/setup-dotnet@v5
        with:
          dotnet-version: |
            8.0.x
            10.0.x
      - name: Build
        env:
          # The packages of the provider are the same for all platforms.
          PROVIDER: ${{ matrix.runner == 'ubuntu-24.04' && 'yes' || '' }}
          LINUX: ${{ runner.os == 'Linux' && 'yes' || '' }}
        run: |
          image=ghcr.io/$(echo "$GITHUB_REPOSITORY" | tr '[:upper:]' '[:lower:]')
          deploy/packages/build --all-platforms --image "$image" --source-url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
            archive wheel npm dotnet-testing chart ${PROVIDER:+nuget} ${LINUX:+image debug}
      # The test of name look-ups needs a user namespace.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
        if: runner.os == 'Linux'
      - name: Install the packages, and run the examples of the manual
        run: python3 tests/tools/deploy/packages/check.py --built target/packages
      - name: Keep only one copy of the packages that all platforms share
        if: matrix.runner != 'ubuntu-24.04'
        run: |
          version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)
          rm target/packages/{durahub-chart-,Durahub.Testing.}* "target/packages/durahub-npm-$version.tgz"*
      - uses: actions/upload-artifact@v6
        with:
          name: packages-${{ matrix.runner }}
          path: target/packages
          if-no-files-found: error

  build-windows:
    needs: tag
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 22
      - uses: actions/setup-python@v6
        with:
          python-version: "3.12"
      - uses: actions/setup-dotnet@v5
        with:
          dotnet-version: |
            8.0.x
            10.0.x
      - run: sudo apt-get update && sudo apt-get install -y gcc-mingw-w64-x86-64-win32
      - name: Build
        run: deploy/packages/build --windows --all-platforms --source-url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
      - uses: actions/upload-artifact@v6
        with:
          name: packages-windows
          # The job `build` has the packages that all platforms share.
          path: target/packages/*win*
          if-no-files-found: error
      - uses: actions/upload-artifact@v6
        with:
          name: to-test-on-windows
          path: target/packages

  test-windows:
    needs: build-windows
    runs-on: windows-2025
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 22
      - uses: actions/setup-python@v6
        with:
          python-version: "3.12"
      - uses: actions/setup-dotnet@v5
        with:
          dotnet-version: |
            8.0.x
            10.0.x
      - uses: actions/download-artifact@v7
        with:
          name: to-test-on-windows
          path: target/packages
      - name: Install the packages, and run the examples of the manual
        run: python tests/tools/deploy/packages/check.py --built target/packages
        env:
          PYTHONUTF8: "1"

  # One job for each destination, so that a failed one can run again alone.
  publish:
    needs: [checks, build, test-windows]
    if: github.event_name == 'push'
    strategy:
      fail-fast: false
      matrix:
        destination: [github, pypi, npm, nuget, image, chart]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: write
      packages: write
      # PyPI, npm and NuGet accept the identity of this workflow in place of a password.
      id-token: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          path: target/packages
          pattern: packages-*
          merge-multiple: true
      - uses: actions/setup-node@v6
        if: matrix.destination == 'npm'
        with:
          # A trusted publisher needs npm 11.5.1, and Node 22 has npm 10.
          node-version: 24
          package-manager-cache: false
          registry-url: https://registry.npmjs.org
      - uses: actions/setup-dotnet@v5
        if: matrix.destination == 'nuget'
        with:
          dotnet-version: 10.0.x
      - uses: NuGet/login@v1
        id: nuget
        if: matrix.destination == 'nuget'
        with:
          user: ${{ vars.NUGET_USER }}
      - name: Log in to the registry of GitHub
        if: matrix.destination == 'image' || matrix.destination == 'chart'
        env:
          TOKEN: ${{ github.token }}
        # buildah and Helm also read the logins of Docker.
        run: echo "$TOKEN" | docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
      - name: Publish
        env:
          DESTINATION: ${{ matrix.destination }}
          GH_TOKEN: ${{ matrix.destination == 'github' && github.token || '' }}
          NPM_CONFIG_PROVENANCE: "true"
          NUGET_API_KEY: ${{ steps.nuget.outputs.NUGET_API_KEY }}
        run: |
          IMAGE="ghcr.io/${GITHUB_REPOSITORY,,}" CHARTS="oci://ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts" \
            deploy/packages/publish "$DESTINATION" target/packages
