name: Toolchains
description: Installs what the suites need and Debian 12 lacks, in the versions of tests/suites/needs.sh.

runs:
  using: composite
  steps:
    - uses: actions/setup-go@v6
      with: {go-version: "1.27", check-latest: true, cache: false}
    - uses: actions/setup-node@v6
      with: {node-version: 26}
    # The builds of actions/setup-python need a newer glibc than that of Debian 12.
    # The suites also use micromamba, to fetch cargo-deny, Helm and Kubernetes' released programs.
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
        micromamba-root-path: /opt/micromamba # Patroni runs as another user
        environment-name: python
        create-args: python=3.15
    - run: echo /opt/micromamba/envs/python/bin >>"$GITHUB_PATH"
      shell: bash
