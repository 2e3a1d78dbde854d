name: ci

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

env:
  CARGO_TERM_COLOR: always

jobs:
  lint:
    runs-on: ubuntu-24.04
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          cache: npm
      - uses: ./.github/actions/rust
        with:
          components: clippy,rustfmt
      - run: npm ci
      - run: npx biome check --error-on-warnings .
      - run: cargo fmt --all --check
      - run: cargo clippy --workspace --all-targets --locked -- -D warnings
      - run: npm run typecheck
      - run: npx typedoc --emit none
      - name: One version everywhere
        run: node scripts/release/main.mjs check
      - name: actionlint and zizmor
        run: |
          go install github.com/rhysd/actionlint/cmd/actionlint@v1.7.12
          "$(go env GOPATH)/bin/actionlint"
          pip install zizmor==1.34.0
          zizmor --offline .github/workflows .github/actions

  targets:
    name: clippy for every target
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          cache: npm
      - uses: ./.github/actions/rust
        with:
          components: clippy,rust-src
      - run: npm run lint:targets

  cargo:
    name: cargo test (${{ matrix.os }})
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, macos-26, windows-2025]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - run: cargo test --workspace --profile checked --locked --no-fail-fast

  build:
    uses: ./.github/workflows/build.yml

  ava:
    name: ava (${{ matrix.suffix }}, Node ${{ matrix.node }})
    needs: build
    strategy:
      fail-fast: false
      matrix:
        suffix: [linux-x64-gnu, darwin-arm64, win32-x64-msvc]
        node: [26]
        include:
          - { suffix: linux-x64-gnu, os: ubuntu-24.04 }
          - { suffix: darwin-arm64, os: macos-26 }
          - { suffix: win32-x64-msvc, os: windows-2025 }
          - { suffix: linux-arm64-gnu, os: ubuntu-24.04-arm, node: 26 }
          - { suffix: darwin-x64, os: macos-26-intel, node: 26 }
          - { suffix: win32-arm64-msvc, os: windows-11-arm, node: 26 }
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: ${{ matrix.node }}
          cache: npm
      - uses: actions/download-artifact@9000827ccba6bdab643e8b6fd33ac0654aef8333 # v8.0.2
        with:
          name: addon-${{ matrix.suffix }}
          path: native
      - run: npm ci
      - run: node scripts/build/compile.mjs
      - name: Redis, for the differential tests
        if: runner.os == 'Linux'
        run: sudo apt-get update && sudo apt-get install -y redis-server
      - name: Tests, the packed package among them
        run: node scripts/test/every-file.mjs
      - name: Packed, installed and run
        run: node __test__/package/packed.mjs

  musl:
    name: ava (${{ matrix.suffix }}, Node ${{ matrix.node }})
    needs: build
    strategy:
      fail-fast: false
      matrix:
        suffix: [linux-x64-musl]
        os: [ubuntu-24.04]
        node: [26]
        include:
          - { suffix: linux-arm64-musl, os: ubuntu-24.04-arm, node: 26 }
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/download-artifact@9000827ccba6bdab643e8b6fd33ac0654aef8333 # v8.0.2
        with:
          name: addon-${{ matrix.suffix }}
          path: native
      # The image has no Rust: the other jobs run the two files that call cargo.
      - name: Tests in Alpine, the packed package among them
        env:
          IMAGE: node:${{ matrix.node }}-alpine
        run: >
          docker run --rm -v "$PWD:/work" -w /work "$IMAGE" sh -c
          "apk add --no-cache git && npm ci && node scripts/build/compile.mjs && node scripts/test/every-file.mjs __test__/package/licences.spec.ts __test__/package/release.spec.ts && node __test__/package/packed.mjs"

  deployed:
    name: integrations as deployed
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          cache: npm
      - uses: actions/download-artifact@9000827ccba6bdab643e8b6fd33ac0654aef8333 # v8.0.2
        with:
          name: addon-linux-x64-gnu
          path: native
      - run: npm ci
      - run: node scripts/build/compile.mjs
      - run: npm run test:system -- deployed
      - run: sudo apt-get update && sudo apt-get install -y haproxy postgresql
      - run: npm run test:system -- service deploy scale rotate --only hearsay --deployments 2 --no-timings

  quick:
    name: demo and quick tier, from a fresh clone
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          cache: npm
      - uses: ./.github/actions/rust
      - run: npm run demo -- --json
      - run: npm test
