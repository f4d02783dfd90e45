# Publishes the archives, the packages, the chart and the image of a tag. docs/internals/releasing.md describes the steps.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

# Two runs for one tag would delete each other's draft.
concurrency: release-${{ github.ref_name }}

env:
  TAG: ${{ github.ref_name }}
  IMAGE: ghcr.io/${{ github.repository }}

jobs:
  test:
    uses: ./.github/workflows/test.yml

  long-runs:
    uses: ./.github/workflows/long-runs.yml

  archives:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: make check-tag
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          micromamba-version: 2.9.0-0
          init-shell: none
      - run: make toolchain other-toolchains
      - run: make release
      # Ubuntu restricts the user namespaces of ordinary users.
      - run: sudo make test-archives
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: archives
          path: target/archives
          if-no-files-found: error

  # Only this job may write, and it compiles nothing: no dependency's build script sees its token.
  publish:
    needs: [test, long-runs, archives]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: archives
          path: target/archives
      - run: sudo --preserve-env=TAG,IMAGE,GH_REPO,GH_TOKEN,REGISTRY_USER make publish
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
          REGISTRY_USER: ${{ github.actor }}
