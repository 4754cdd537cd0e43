# Builds the packages of a tag such as v0.7.0, and publishes them with the image and the chart.
# GitHub Pages receives the manual, the apt repository and the wheels. CONTRIBUTING.md lists the required settings.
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
      # A site without the repository would break `apt update` for every user.
      - name: Require the signing key
        env:
          HAS_KEY: ${{ secrets.APT_SIGNING_KEY != '' }}
        run: |
          [ "$HAS_KEY" = true ] || { echo "::error::Set the secret APT_SIGNING_KEY; see Releases in CONTRIBUTING.md"; exit 1; }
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
      # scripts/manual fetches its tools with it.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      # With another version in the sources, the script edits them and builds nothing.
      - name: Build
        run: |
          scripts/release "${GITHUB_REF_NAME#v}" --out "$RUNNER_TEMP/out"
          git diff --exit-code
          scripts/manual --out "$RUNNER_TEMP/site" --repository "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME"
      # This second run reuses the build, and only it has the secrets.
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
          APT_SIGNING_KEY: ${{ secrets.APT_SIGNING_KEY }}
          GNUPGHOME: ${{ runner.temp }}/keys
        run: |
          mkdir -m 700 "$GNUPGHOME"
          trap 'gpgconf --kill gpg-agent; rm -rf "$GNUPGHOME"' EXIT
          gpg --batch --import <<< "$APT_SIGNING_KEY"
          unset APT_SIGNING_KEY
          key=$(gpg --with-colons --list-secret-keys | awk -F : '$1 == "fpr" { print $10; exit }')
          skopeo login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          scripts/release "${GITHUB_REF_NAME#v}" --out "$RUNNER_TEMP/out" --key "$key" --push "ghcr.io/${GITHUB_REPOSITORY_OWNER,,}"
          mv "$RUNNER_TEMP"/out/site/{apt,wheels} "$RUNNER_TEMP/site/"
          rm -r "$RUNNER_TEMP"/out/{container,site}
          awk '/^## / { sections++; next } sections == 1' CHANGELOG.md \
            | gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file - "$RUNNER_TEMP"/out/*
      - uses: actions/upload-pages-artifact@v5
        with:
          path: ${{ runner.temp }}/site
          # A failed deployment can be repeated for this long without a new release.
          retention-days: 30

  site:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    steps:
      - id: deployment
        uses: actions/deploy-pages@v5
