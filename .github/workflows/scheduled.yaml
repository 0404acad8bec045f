# Only provides a machine for each group of .ci/scheduled, which runs every suite at full length.
name: Scheduled

on:
  schedule:
    - cron: "17 2 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      groups: ${{ steps.list.outputs.groups }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: |
          groups=$(.ci/scheduled)
          echo "groups=$groups" >>"$GITHUB_OUTPUT"

  test:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        group: ${{ fromJSON(needs.list.outputs.groups) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    # As in ci.yaml. The suites also take etcd 3.4 and the guests' systems from Debian 12.
    container:
      image: rust:1.100-bookworm
      # The suite `memory` creates control groups beside the container's own.
      options: --privileged --init --cgroupns=host --ulimit memlock=8388608 --ulimit nofile=65536
      volumes:
        - /var/tmp
        # The container's own /dev would lack the loop devices that are created after its start.
        - /dev:/dev
        - /usr/local/lib/android:/unused/android
        - /usr/local/.ghcup:/unused/haskell
        - /usr/share/dotnet:/unused/dotnet
    steps:
      # A runner promises only 14 GB, and the suite `memory` needs 20 GB beside the build.
      - name: Free disk space
        run: find /unused -mindepth 2 -delete && df -h /var/tmp
      - uses: actions/checkout@v5
        with:
          # Some suites build earlier releases from their commits.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/toolchains
      - uses: actions/setup-java@v5
        with: {distribution: temurin, java-version: 25}
      - uses: stCarolas/setup-maven@v5.1
        with: {maven-version: 3.10.3}
      - run: .ci/scheduled "$GROUP_NAME"
        # A step that times out leaves time to upload the logs.
        timeout-minutes: 340
        env:
          GROUP_NAME: ${{ matrix.group }}
          # The checkout belongs to the runner's user, and git would refuse it to root.
          GIT_CONFIG_COUNT: 1
          GIT_CONFIG_KEY_0: safe.directory
          GIT_CONFIG_VALUE_0: "*"
      - uses: actions/upload-artifact@v7
        if: ${{ !cancelled() }}
        with:
          name: ${{ matrix.group }}
          path: target/results
          overwrite: true
