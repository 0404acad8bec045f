# Only provides a machine for .ci/run, which installs what it needs and runs the quick tier.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The runner's own user is not root, so set-up could install nothing, and a skip fails the run.
    container:
      # The rust-version of Cargo.toml: lints are errors only with that release.
      image: rust:1.100-bookworm
      # The tests use io_uring, ptrace and mount namespaces.
      options: --privileged --init --ulimit memlock=8388608
      # The servers' data goes on a real file system, not on the container's overlay.
      volumes: [/var/tmp]
    steps:
      - uses: actions/checkout@v5
        with:
          # Some suites build earlier releases from their commits.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/toolchains
      - run: .ci/run
        env:
          # The checkout belongs to the runner's user, and git would refuse it to root.
          GIT_CONFIG_COUNT: 1
          GIT_CONFIG_KEY_0: safe.directory
          GIT_CONFIG_VALUE_0: "*"
