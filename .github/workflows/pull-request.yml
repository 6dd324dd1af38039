# The checks that need no root. The lab tests are in .ci/run.
name: pull request
on: pull_request
permissions:
  contents: read
concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true
env:
  CARGO_INCREMENTAL: 0
jobs:
  check:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: lints
            run: cargo fmt --all --check && .ci/clippy
          - name: tests
            run: .ci/unprivileged
          - name: licences and advisories
            run: cargo install --locked cargo-deny@0.19.0 && cargo deny --workspace --locked check licenses advisories sources
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install Rust
        run: |
          rustup default "$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)"
          rustup component add clippy rustfmt
      - run: ${{ matrix.run }}
