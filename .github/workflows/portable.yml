# Builds the pure wheel, and tests its client and attached worker on macOS and Windows, without the `rekindle` binary.
name: portable

on:
  pull_request:
    paths: ["clients/python/**"]
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  wheel:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: cp LICENSE clients/python && python3 -m pip wheel --no-deps --wheel-dir dist ./clients/python
      - uses: actions/upload-artifact@v7
        with:
          name: pure-wheel
          path: dist/rekindle-*-any.whl
          if-no-files-found: error

  test:
    needs: wheel
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-latest, windows-latest]
        python: ["3.10", "3.15"]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          sparse-checkout: /clients/python/tests/portable/
          sparse-checkout-cone-mode: false
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
      - uses: actions/download-artifact@v8
        with:
          name: pure-wheel
          path: dist
      - run: python -m pip install dist/*.whl pytest
      - run: python -m pytest clients/python/tests/portable
