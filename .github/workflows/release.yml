name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: write

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - name: Install the languages whose packages are tested
        run: |
          sudo apt-get update
          sudo apt-get install --yes libperl-dev lua5.4 liblua5.4-dev
      - run: rustup default 1.95.0
      - run: cargo xtask release
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist
      - name: Draft the release
        if: github.ref_type == 'tag'
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --draft --notes "See CHANGELOG.md." target/dist/*
