name: Rust
description: Installs a toolchain, and caches the job's dependencies.
inputs:
  toolchain:
    description: The toolchain that becomes the default.
    default: stable
runs:
  using: composite
  steps:
    - shell: bash
      env:
        TOOLCHAIN: ${{ inputs.toolchain }}
      run: |
        rustup toolchain install "$TOOLCHAIN" --profile minimal --component clippy,rustfmt --no-self-update
        rustup default "$TOOLCHAIN"
    - uses: Swatinem/rust-cache@v2
