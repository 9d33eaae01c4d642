# Builds the packages for a tag such as v0.12.0, and attaches them to the run. It publishes nothing.
name: packages

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  packages:
    runs-on: ubuntu-24.04
    # Each of the two release builds takes about 35 minutes of CPU time.
    timeout-minutes: 180
    # run/package.sh installs Debian's cross compiler and qemu as root.
    container:
      image: rust:1.95-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The packages take their version from Cargo.toml, not from the tag.
      - name: Check that the tag names the version
        run: |
          if ! grep -Fqx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml; then
            echo "error: the tag is $GITHUB_REF_NAME, but Cargo.toml has $(grep '^version = ' Cargo.toml); tag a commit of that version" >&2
            exit 1
          fi
      # The build reads the commit and its date from git.
      - run: git config --global --add safe.directory "$PWD"
      - run: run/package.sh --arch amd64 --arch arm64
        env:
          DEBFULLNAME: ${{ vars.DEBFULLNAME }}
          DEBEMAIL: ${{ vars.DEBEMAIL }}
      - uses: actions/upload-artifact@v6
        with:
          name: glocal-${{ github.ref_name }}
          path: target/dist
          if-no-files-found: error
