name: Rust
description: Installs the version of Rust that all workflows use, for this repository
inputs:
  components:
    description: Components beside the compiler and cargo, separated by commas
    default: ''
  target:
    description: A target besides that of the machine
    default: ''
runs:
  using: composite
  steps:
    - shell: bash
      env:
        VERSION: 1.100.1
        COMPONENTS: ${{ inputs.components }}
        TARGET: ${{ inputs.target }}
      run: |
        rustup toolchain install "$VERSION" --no-self-update --profile minimal \
          ${COMPONENTS:+--component "$COMPONENTS"} ${TARGET:+--target "$TARGET"}
        rustup override set "$VERSION"
