name: Test
description: Runs a test script with all that its tests need, and fails if a test is skipped for another reason than expected.
inputs:
  run:
    description: The command.
    required: true
  packages:
    description: Further packages to install.
    default: ""
  expected-skips:
    description: Texts of the skips that are allowed, separated by "|".
    default: ""
runs:
  using: composite
  steps:
    - uses: actions/setup-python@v6
      with:
        python-version: "3.15"
    - uses: actions/setup-go@v6
      with:
        go-version-file: tests/clients/go/go.mod
        cache: false
    - uses: actions/setup-node@v6
      with:
        node-version: 26
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: 25
    - shell: bash
      env:
        PACKAGES: redis-server redis-sentinel libfaketime ${{ inputs.packages }}
      run: |
        sudo apt-get update
        sudo apt-get install -y --no-install-recommends $PACKAGES
        sudo systemctl stop redis-server redis-sentinel
        # Ubuntu forbids user namespaces, in which tests simulate containers.
        sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
        # Within such a namespace, root has no special rights to the files of the runner's user.
        chmod o+x "$HOME"
    - shell: bash
      env:
        COMMAND: ${{ inputs.run }}
        # The runner's kernel may be older than 6.15.
        BASALT_EXPECTED_SKIPS: lacks IORING_ENTER_NO_IOWAIT|${{ inputs.expected-skips }}
      # Control groups, ptrace and changes of user need root. The cache is saved by the runner's user.
      run: |
        trap 'sudo chown -R "$USER:" . ~/.cargo ~/.rustup' EXIT
        sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" sh -c "$COMMAND"
