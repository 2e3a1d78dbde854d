name: nightly
on:
  schedule:
    - cron: '17 2 * * *'
  workflow_dispatch:

permissions:
  contents: read

env:
  PREVIOUS_RELEASE: 647b9b280435eab160a3c8cb9a6fc81e63689f2c

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          package-manager-cache: false
      - uses: ./.github/actions/rust
      - run: cargo install --locked cargo-audit@0.23.0
      - name: Crates
        run: cargo audit --deny unsound --deny yanked
      # The published package has no dependencies. These are the packages that build and test it.
      - name: npm packages
        if: ${{ !cancelled() }}
        run: npm audit --package-lock-only --audit-level=moderate
  rust:
    name: the parts that .ci/run can skip
    runs-on: ubuntu-24.04
    timeout-minutes: 90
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
          components: clippy,rust-src
      - run: npm run test:full -- --only targets,clippy,slow,sim
  acceptance:
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    strategy:
      fail-fast: false
      matrix:
        members: [10, 100, 1000, 10000]
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - run: cargo run --release --locked -p hearsay-sim -- acceptance detector --members ${{ matrix.members }}
      - if: ${{ !cancelled() && matrix.members <= 1000 }}
        run: cargo run --release --locked -p hearsay-sim -- acceptance heal join ring --members ${{ matrix.members }}
  netns:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          package-manager-cache: false
      - uses: ./.github/actions/rust
      - run: npm run setup
      # A skipped run would be a green one.
      - run: sudo "$(command -v node)" __test__/system/netns/main.mjs --probe
      - run: sudo "$(command -v node)" __test__/system/netns/main.mjs --built --long
      - if: ${{ !cancelled() }}
        run: sudo apt-get update && sudo apt-get install -y vde-switch vde-wirefilter
      - if: ${{ !cancelled() }}
        run: sudo env "PATH=$PATH" npx ava __test__/system/regions/regions.spec.ts
  starts:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          package-manager-cache: false
      - uses: ./.github/actions/rust
      - run: npm run setup
      - run: sudo "$(command -v node)" __test__/system/main.mjs starts
  kubernetes:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          package-manager-cache: false
      - uses: ./.github/actions/rust
      - run: npm run setup
      - name: Install the control plane
        run: >
          "$CONDA/bin/conda" create --yes --quiet --prefix .cache/kubernetes --override-channels --channel conda-forge
          kubernetes-server=1.34 kubernetes-client=1.34 etcd coredns
      - run: sudo "$(command -v node)" __test__/system/main.mjs kubernetes --logs kubernetes-logs
      - if: failure()
        uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: kubernetes-logs
          path: kubernetes-logs
  whole:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          package-manager-cache: false
      - uses: ./.github/actions/rust
      - name: Pack the previous release
        run: |
          git worktree add --detach .cache/previous "$PREVIOUS_RELEASE"
          cd .cache/previous
          npm run pack
          mv hearsay-*.tgz ../previous.tgz
      - run: npm run setup
      - run: sudo apt-get update && sudo apt-get install -y vde-switch vde-wirefilter
      # Ubuntu lets only root create user namespaces. A failure prints its seed, its schedule and the violated guarantee.
      - run: sudo "$(command -v node)" __test__/system/main.mjs whole --previous .cache/previous.tgz --seed "${{ github.run_number }}000" --minutes 150 --parallel 2
      - if: failure()
        run: sudo chmod -R a+rX /tmp/hearsay-whole-*
      - if: failure()
        uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: whole-histories
          path: /tmp/hearsay-whole-*/*/history.json
      - if: ${{ !cancelled() }}
        run: npm run test:system -- scenes
  upgrade:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          package-manager-cache: false
      - uses: ./.github/actions/rust
      - name: Build the previous release
        run: |
          git worktree add --detach .cache/previous "$PREVIOUS_RELEASE"
          cd .cache/previous
          npm run setup
      - run: npm run setup
      - run: npm run test:system -- upgrade .cache/previous
  rumors:
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    strategy:
      fail-fast: false
      matrix:
        command: [acceptance rumors, acceptance bulk --keys 1000000, load, demers-1, demers-2, demers-3, karp, spread, serf-formula]
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - run: cargo run --release --locked -p hearsay-sim -- ${{ matrix.command }}
  histories:
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    env:
      CARGO_PROFILE_RELEASE_DEBUG_ASSERTIONS: 'true'
    strategy:
      fail-fast: false
      matrix:
        simulation:
          - swarm --seeds 1000
          - swarm --system --seeds 3000
          - starts --seeds 1000
          - leaves --seeds 1000
          - messages --seeds 10000
          - atomic --seeds 3000
          - atomic --manual --seeds 3000
          - progress --seeds 1800
          - meetings --seeds 3000
          - merges --seeds 3000
          - locks --seeds 10000
          - locks --only deployments --seeds 10000
          - locks --only foundings --seeds 10000
          - locks --only terms --seeds 10000
          - locks --only exits --seeds 3000
          - locks --only seeds --seeds 3000
          - locks --only maintenance --seeds 3000
          - locks --only maintenance --manual --seeds 3000
          - locks --manual --seeds 3000
          - deletes --histories 10000
          - deletes --rough --histories 5000
          - deletes --ttls --histories 2000
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      # Fresh seeds each night. A failure prints its seed.
      - run: cargo run --release --locked -p hearsay-sim -- ${{ matrix.simulation }} --seed "${{ github.run_number }}0000"
  sweeps:
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - run: HEARSAY_SIM_SWEEP=1 cargo test --profile checked --locked --no-fail-fast -p hearsay-sim
      - if: ${{ !cancelled() }}
        run: cargo run --release --locked -p hearsay-sim -- restart --members 100 --seeds 5
      # Rules that random faults rarely need have scripts in `cargo test` instead.
      - name: Fresh seeds notice each rule that is switched off
        if: ${{ !cancelled() }}
        env:
          SEED: ${{ github.run_number }}0000
        run: |
          missed=0
          without() {
            read -ra kind <<< "$1"
            shift
            for rule in "$@"; do
              if ! target/release/hearsay-sim "${kind[@]}" --without "$rule" --seed "$SEED" --seeds 10000; then
                echo "::error::${kind[*]} does not notice the absence of $rule"
                missed=1
              fi
            done
          }
          without swarm lists whole lifetimes
          without starts present vouched
          without leaves handover
          without meetings ranking
          without messages retention numbers repair bound farewell refusals
          without atomic held-write fence all-live quorum held-confirm read reserve write-back resume
          without locks collect tokens only-told keep-own new-tokens
          without 'locks --only foundings' probation
          without 'locks --only terms' first-lease
          without 'locks --only maintenance --manual' ports-prove-nothing addresses-prove-nothing
          exit "$missed"
  explore:
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    env:
      CARGO_PROFILE_RELEASE_DEBUG_ASSERTIONS: 'true'
    strategy:
      fail-fast: false
      matrix:
        bounds:
          - --members 4
          - --members 5
          - --faults 3
          - --members 1 --joins 2 --copy 5
          - --members 1 --joins 2 --copy 5 --kinds partition,restart --storage --recovery
          - --members 2 --joins 1 --kinds partition,restart --storage --recovery
          - --members 4 --seeds 3 --kinds restart
          - --members 2 --joins 1 --faults 3 --kinds partition,kill
          - --faults 3 --kinds partition,restart --storage --recovery
          - --faults 3 --kinds partition,redeploy --storage --recovery
          - --members 3 --joins 1 --kinds partition,restart --storage --recovery
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - run: cargo run --release --locked -p hearsay-explore -- ${{ matrix.bounds }}
  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    env:
      HEARSAY_FUZZ_CASES: '100'
      HEARSAY_FUZZ_SEED: ${{ github.run_number }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - run: cargo test --release --locked -p hearsay-fuzz
  libfuzzer:
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    strategy:
      fail-fast: false
      matrix:
        target:
          - decode_datagram
          - decode_frame
          - round_trip
          - gossip_inputs
          - gossip_pair
          - message_frames
          - stream_handshake
          - stream_frames
          - storage_rows
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: cargo-fuzz
        run: |
          rustup toolchain install nightly --profile minimal
          cargo +nightly install --locked cargo-fuzz@0.13.2
      - name: Generate a starting corpus
        env:
          HEARSAY_FUZZ_SEED: ${{ github.run_number }}
          TARGET: ${{ matrix.target }}
        run: cargo +nightly run --locked -p hearsay-fuzz --example corpus -- "$TARGET" target/corpus
      # Coverage leads the way where the seeded harness of `cargo test` only draws; a crash is kept as an artifact.
      - name: An hour
        env:
          HEARSAY_FUZZ_TARGET: ${{ matrix.target }}
        run: >
          cargo +nightly fuzz run --fuzz-dir crates/fuzz/libfuzzer any target/corpus --
          -max_total_time=3600 -max_len=65536 -timeout=30
      - if: failure()
        uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: crash-${{ matrix.target }}
          path: crates/fuzz/libfuzzer/artifacts
  asan:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    env:
      RUSTFLAGS: -Zsanitizer=address
      RUSTDOCFLAGS: -Zsanitizer=address
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: rustup toolchain install nightly --profile minimal --component rust-src
      - run: >
          cargo +nightly test --locked --profile checked --workspace --exclude hearsay-sim --exclude hearsay-addon --exclude hearsay-explore
          -Zbuild-std --target x86_64-unknown-linux-gnu
  soak:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          package-manager-cache: false
      - uses: ./.github/actions/rust
      - run: npm run setup
      # A million events and ten thousand starts and stops: memory, descriptors and threads stay flat.
      - run: npm run test:system -- soak
      - run: HEARSAY_SIM_SEEDS=40 npx ava __test__/simulation/claim-histories.spec.ts
        if: ${{ !cancelled() }}
      - if: ${{ !cancelled() }}
        run: npm run test:package -- matrix
      - if: ${{ !cancelled() }}
        run: npm run test:package -- runtimes
      - if: ${{ !cancelled() }}
        run: npm run release:binaries
  toolchains:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          package-manager-cache: false
      - uses: ./.github/actions/rust
      - run: npm run test:package -- toolchains
  hosts:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        versions: [oldest, newest]
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          package-manager-cache: false
      - uses: ./.github/actions/rust
      - run: npm run setup
      - run: npm run test:package -- hosts ${{ matrix.versions }}
  bench:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          package-manager-cache: false
      - uses: ./.github/actions/rust
      - name: Benchmarks
        run: |
          set -o pipefail
          npm run bench -- micro | tee "bench-$(date +%F)-$GITHUB_SHA.txt"
      # One file a night, named by day and commit: laid side by side they are the trend.
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: bench-${{ github.run_number }}
          path: bench-*.txt
          retention-days: 90
  scale:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          package-manager-cache: false
      - uses: ./.github/actions/rust
      - name: 1,000 members on real sockets
        run: npm run bench -- scale
