# Builds the packages of a tag such as v0.5.0, and publishes them with the image and the chart.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

jobs:
  test:
    strategy:
      matrix:
        machine: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.machine }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Update Rust
        run: rustup toolchain install stable --profile minimal --no-self-update
      - name: Test
        run: sudo env "PATH=$PATH" "CARGO_HOME=$HOME/.cargo" "RUSTUP_HOME=$HOME/.rustup" scripts/test

  publish:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # scripts/release reads the commit of the previous release.
          fetch-depth: 0
      - name: Install the tools
        run: |
          rustup toolchain install stable --profile minimal --no-self-update
          sudo apt-get update
          sudo apt-get install -y rpm skopeo python3-venv binutils-aarch64-linux-gnu libc6-arm64-cross
      # With another version in the sources, the script edits them and builds nothing.
      - name: Build
        run: |
          scripts/release "${GITHUB_REF_NAME#v}" --out "$RUNNER_TEMP/out"
          git diff --exit-code
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          skopeo login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          scripts/release "${GITHUB_REF_NAME#v}" --out "$RUNNER_TEMP/out" --push "ghcr.io/${GITHUB_REPOSITORY_OWNER,,}"
          rm -r "$RUNNER_TEMP/out/container"
          awk '/^## / { sections++; next } sections == 1' CHANGELOG.md \
            | gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file - "$RUNNER_TEMP"/out/*
