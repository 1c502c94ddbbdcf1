# Tests that take too long for each change, and vulnerabilities that became known since.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  nightly:
    strategy:
      fail-fast: false
      matrix:
        targets: [soak, chaos, gameday MINUTES=60, fuzz FUZZTIME=2m, test-upgrade, test-vm, vulncheck, cross, site]
    uses: ./.github/workflows/make.yml
    with:
      targets: ${{ matrix.targets }}

  # The other jobs run in a container with Debian. This one uses the runner's own Ubuntu, kernel and systemd.
  ubuntu:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # for the version
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true
      - uses: hashicorp/setup-terraform@v3
        with:
          terraform_wrapper: false
      - run: make test-install-here
