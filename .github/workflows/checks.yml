# Runs the checks of .ci/run in four jobs. A test in deploy/test/house compares the two lists.
name: checks

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions: {}

concurrency:
  group: checks-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        # The privileged jobs create namespaces and mounts, and the faults also loop devices.
        include:
          - name: static
            targets: house tidy apidiff lint reference-check vuln cross
          - name: test
            targets: test-compile test-simulated test-rest test-tools promises fuzz
            options: --privileged
          - name: faults
            targets: faults upgrade lab next-go outages
            options: --privileged --volume /dev:/dev
          - name: clients
            targets: tools proxies tour conformance go-client clients logins mirror helm
            options: --privileged
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    permissions:
      contents: read
    container:
      image: golang:1.27-bookworm # the checks install Debian's packages as root
      options: --init ${{ matrix.options }}
    env:
      GOTOOLCHAIN: auto
      GOMODCACHE: /cache/modules
      XDG_CACHE_HOME: /cache # Go's build cache, staticcheck's facts, the tools and the released builds
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          fetch-depth: 0 # the released commits
          persist-credentials: false
      - name: Let root use the runner's clone
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/cache@cdf6c1fa76f9f475f3d7449005a359c84ca0f306 # v5.0.3
        with:
          path: /cache
          key: ${{ matrix.name }}-${{ hashFiles('go.mod', '**/go.sum', 'deploy/test/versions.env', 'deploy/test/lib/lib.sh') }}
          restore-keys: ${{ matrix.name }}-
      - run: .ci/run ${{ matrix.targets }}
