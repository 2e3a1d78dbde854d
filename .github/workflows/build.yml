# The eight binaries, each enforced to be what its name says. Called by ci and release.
name: build

on:
  workflow_call:

permissions:
  contents: read

env:
  CARGO_TERM_COLOR: always

jobs:
  addon:
    name: ${{ matrix.suffix }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - { suffix: linux-x64-gnu, target: x86_64-unknown-linux-gnu, os: ubuntu-24.04, glibc: .2.17, zig: true }
          - { suffix: linux-arm64-gnu, target: aarch64-unknown-linux-gnu, os: ubuntu-24.04, glibc: .2.17, zig: true }
          - { suffix: linux-x64-musl, target: x86_64-unknown-linux-musl, os: ubuntu-24.04, zig: true }
          - { suffix: linux-arm64-musl, target: aarch64-unknown-linux-musl, os: ubuntu-24.04, zig: true }
          - { suffix: darwin-x64, target: x86_64-apple-darwin, os: macos-26 }
          - { suffix: darwin-arm64, target: aarch64-apple-darwin, os: macos-26 }
          - { suffix: win32-x64-msvc, target: x86_64-pc-windows-msvc, os: windows-2025 }
          - { suffix: win32-arm64-msvc, target: aarch64-pc-windows-msvc, os: windows-11-arm }
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    env:
      MACOSX_DEPLOYMENT_TARGET: "13.0"
      TARGET: ${{ matrix.target }}
      SUFFIX: ${{ matrix.suffix }}
      GLIBC: ${{ matrix.glibc }}
      ZIG: ${{ matrix.zig && '-x' || '' }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          package-manager-cache: false
      - uses: ./.github/actions/rust
        with:
          target: ${{ matrix.target }}
      - name: Zig
        if: matrix.zig
        run: pip install --require-hashes --requirement .github/zig-requirements.txt
      - run: npm ci
      - name: Build the addon
        shell: bash
        run: >
          npx napi build --platform --profile addon ${ZIG:+"$ZIG"} --target "$TARGET$GLIBC"
          --manifest-path crates/addon/Cargo.toml -o native --js hearsay.cjs --dts hearsay.d.cts
          -- --locked
      - name: The file is for this target and for old systems
        shell: bash
        run: node scripts/release/binaries/inspect.mjs "native/hearsay.$SUFFIX.node"
      - name: The committed loader and types are the generated ones
        shell: bash
        run: git diff --exit-code -- native
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: addon-${{ matrix.suffix }}
          path: native/*.node
          if-no-files-found: error
          overwrite: true
