# Builds the files of a release when a version is tagged, and attaches them to a draft release.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          fetch-depth: 0
      - name: Require a pass of each release check
        run: .ci/full --gate
      - name: Install the build tools
        run: |
          sudo apt-get update -qq && sudo apt-get install -y -qq rpm
          rustup default "$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)"
          python3 -m venv "$RUNNER_TEMP/zig"
          "$RUNNER_TEMP/zig/bin/pip" install -r deploy/package/requirements.txt
          echo "$RUNNER_TEMP/zig/bin" >>"$GITHUB_PATH"
      - name: Build
        run: SKEP_TAG="$GITHUB_REF_NAME" deploy/package/release "$RUNNER_TEMP/release"
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: ${{ runner.temp }}/release
  macos:
    needs: build
    runs-on: macos-15
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: release
          path: ${{ runner.temp }}/release
      - name: Run the client
        run: tests/client-alone "$RUNNER_TEMP"/release/skep-client-*-macos-aarch64
  arm64:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: release
          path: ${{ runner.temp }}/release
      - name: Run the demo and the limits on an emulated machine
        run: |
          sudo apt-get update -qq && sudo apt-get install -y -qq qemu-system-arm mmdebstrap debian-archive-keyring kmod cpio
          chmod +x "$RUNNER_TEMP"/release/skep-[0-9]*-linux-aarch64
          sudo tests/vm/kernel.sh arm64 bookworm "$RUNNER_TEMP"/release/skep-[0-9]*-linux-aarch64
  release:
    needs: [macos, arm64]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release
          path: ${{ runner.temp }}/release
      - name: Create the draft
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "skep $GITHUB_REF_NAME" --notes "" "$RUNNER_TEMP"/release/*
