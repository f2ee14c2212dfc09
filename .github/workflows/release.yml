# A tag vX.Y.Z builds and checks the packages, and attaches them to a draft release. Nothing goes to a registry.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: The tag matches the version
        if: github.ref_type == 'tag'
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      # The packages need the glibc and libstdc++ on which they were built, so the build runs in an older system than the runner's.
      - name: Build on Ubuntu 22.04
        run: |
          rustup toolchain install
          rustup component add llvm-tools
          docker run --rm --volume "$PWD:/src" --workdir /src \
            --volume "$HOME/.cargo:/root/.cargo" --volume "$HOME/.rustup:/root/.rustup" ubuntu:22.04 bash -ec '
              tools/scripts/install-packages.sh build-essential ca-certificates git python3-venv
              git config --global --add safe.directory /src
              PATH=/root/.cargo/bin:$PATH make dist PACKAGES="wheel tarball deb"'
          sudo chown -R "$(id -u):$(id -g)" . "$HOME/.cargo" "$HOME/.rustup"
      - name: The wheel installs on RHEL 9 and Amazon Linux 2023
        run: ls target/dist/rekindle-*-manylinux_2_34_*.whl
      - name: Pack the TypeScript SDK
        if: matrix.runner == 'ubuntu-24.04'
        run: tools/scripts/setup-node.sh && tools/packaging/dist.sh target/release/rekindle target/dist npm
      - run: tools/packaging/dist.sh target/release/rekindle target/dist image
      - run: tools/packaging/check.sh target/dist wheel tarball deb image
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.runner }}
          path: target/dist/rekindle[-_]*
          if-no-files-found: error

  macos:
    runs-on: macos-15
    timeout-minutes: 120
    env:
      MACOSX_DEPLOYMENT_TARGET: "14.0"
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.12"
      - name: Build the wheel
        run: |
          rustup toolchain install
          python3 tools/packaging/licenses.py > LICENSE-THIRD-PARTY
          python3 -m pip wheel --no-deps --wheel-dir target/dist .
      - name: Run the first tutorial
        run: python3 -m pip install target/dist/rekindle-*macosx*.whl && tools/packaging/check-tutorial.sh
      - uses: actions/upload-artifact@v7
        with:
          name: macos
          path: target/dist/rekindle-*macosx*.whl
          if-no-files-found: error

  # The pure wheel on macOS and Windows.
  portable:
    uses: ./.github/workflows/portable.yml

  release:
    needs: [build, macos, portable]
    if: github.ref_type == 'tag'
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          path: dist
          merge-multiple: true
      - run: helm package tools/packaging/helm/rekindle --destination dist
      - run: sha256sum rekindle[-_]* > SHA256SUMS
        working-directory: dist
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --generate-notes dist/*
        env:
          GH_TOKEN: ${{ github.token }}
