# Provides machines for `./x package`, and uploads its results. See "Making a release" in
# docs/RELEASING.md for the variables and secrets.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions: {}

env:
  RELEASE_TAG: ${{ github.ref_name }}
  IMAGE_REPOSITORY: ${{ vars.IMAGE_REPOSITORY }}
  MAINTAINER_EMAIL: ${{ vars.MAINTAINER_EMAIL }}
  SOURCE_URL: ${{ github.server_url }}/${{ github.repository }}
  # The checkout belongs to the runner's user, and git would refuse it to the container's root.
  GIT_CONFIG_COUNT: 1
  GIT_CONFIG_KEY_0: safe.directory
  GIT_CONFIG_VALUE_0: "*"

jobs:
  build:
    strategy:
      matrix:
        include:
          - {arch: x86_64, runner: ubuntu-24.04}
          - {arch: aarch64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    permissions:
      contents: read
    # Debian 12: on a newer system, the programs would need a newer glibc than 2.34.
    container:
      image: rust:1.100-bookworm
      # The training of the profile-guided server needs io_uring, which Docker's defaults forbid.
      options: --security-opt seccomp=unconfined --ulimit memlock=-1
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with: {go-version: "1.27", check-latest: true, cache: false}
      # The image and the static server contain this system's glibc, so it gets its security updates.
      - run: apt-get update && apt-get install -y --no-install-recommends libc6 libc6-dev
      # The servers of the training use direct I/O only on the runner's own file system.
      - run: GUIDED=1 TMPDIR=$RUNNER_TEMP ./x package
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.arch }}
          path: target/package
          compression-level: 0
          if-no-files-found: error

  assemble:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          path: target/parts
      - run: RELEASE_PARTS=target/parts ./x package
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: target/package
          compression-level: 0
          if-no-files-found: error

  # Only this job can write or sees a secret, and it runs no code of the repository or its dependencies.
  publish:
    needs: assemble
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: release
      # The image comes first, so that no published chart names an image that is missing.
      - name: Push the image
        if: vars.IMAGE_REPOSITORY != ''
        env:
          # The job's token can write to the repository, so no other registry may get it.
          REGISTRY_USER: ${{ vars.REGISTRY_IS_GITHUB == 'true' && github.actor || secrets.REGISTRY_USER }}
          REGISTRY_PASSWORD: ${{ vars.REGISTRY_IS_GITHUB == 'true' && github.token || secrets.REGISTRY_PASSWORD }}
        run: |
          advice='set this secret, or set the variable REGISTRY_IS_GITHUB to true'
          : "${REGISTRY_USER:?$advice}" "${REGISTRY_PASSWORD:?$advice}"
          index=release/ringbolt-${RELEASE_TAG#v}-index.oci.tar
          name=$(tar -xOf "$index" index.json | jq -er '.manifests[0].annotations["org.opencontainers.image.ref.name"]')
          skopeo login --username "$REGISTRY_USER" --password-stdin "${name%%/*}" <<<"$REGISTRY_PASSWORD"
          skopeo copy --all --preserve-digests "oci-archive:$index" "docker://$name"
      - name: Publish the files
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: >-
          gh release create "$RELEASE_TAG" release/* --verify-tag --title "Ringbolt ${RELEASE_TAG#v}"
          --prerelease=${{ contains(github.ref_name, '-') }}
          --notes "CHANGELOG.md lists the changes, and docs/manual/install.md says which file to take."
