name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.100.1-bookworm
      # The tests create network namespaces and mount file systems.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - name: Prepare Debian
        run: |
          apt-get update
          apt-get install --yes python3-dev python3-venv
          rustup component add clippy rustfmt
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - name: Let the unprivileged user who runs the tests create namespaces
        run: |
          setting=/proc/sys/kernel/apparmor_restrict_unprivileged_userns
          [ ! -e $setting ] || echo 0 > $setting
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run
      - run: .ci/run cargo xtask rust-tests --optimised --workspace --test soak
        if: ${{ !cancelled() }}

  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories
