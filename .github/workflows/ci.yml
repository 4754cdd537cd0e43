# Runs .ci/run for every change. That script installs its tools and defines all checks.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # The tests of rolling upgrades build earlier commits.
          fetch-depth: 0
      - name: Update Rust
        run: rustup toolchain install stable --profile minimal --component clippy,rustfmt --no-self-update
      # scripts/test fetches restic and an S3 service with it. Without them, the off-site tests are skipped.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      # Without root, the tests that need namespaces, other users or small disks are skipped.
      - name: Test
        run: sudo env "PATH=$PATH" "CARGO_HOME=$HOME/.cargo" "RUSTUP_HOME=$HOME/.rustup" .ci/run
