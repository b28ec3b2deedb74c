name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: write

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - name: Install the languages whose packages are tested
        run: |
          sudo apt-get update
          sudo apt-get install --yes libperl-dev lua5.4 liblua5.4-dev
      - run: rustup default 1.100.1
      - run: cargo xtask release
      - name: Run a task with the archive on glibc 2.28
        run: |
          docker run --rm --volume "$PWD/target/dist:/dist:ro" --workdir /root rockylinux:8 bash -ec '
            tar xf /dist/muster-*-linux.tar.gz
            test "$(muster-*/bin/muster run --quiet echo ::: hello)" = hello'
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ runner.arch }}
          path: |
            target/dist
            !target/dist/SHA256SUMS

  draft:
    if: github.ref_type == 'tag'
    needs: build
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          path: target/dist
          merge-multiple: true
      - run: cd target/dist && sha256sum -- * > SHA256SUMS
      - name: Draft the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --draft --notes "See CHANGELOG.md." target/dist/*
