# A tag v<version> on main publishes nine packages by npm's trusted publishing: no token is kept anywhere. Started by hand, the workflow
# stops before that, and its artifact `tarballs` has the packages. scripts/release/README.md tells how to publish a first version with them.
#
# Every step leaves alone what is published already, so all jobs or only the failed ones can be run again.
name: release

on:
  push:
    tags: ['v*']
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: release
  cancel-in-progress: false

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          package-manager-cache: false
      - name: One version everywhere, which the tag names, and the texts of a published version
        env:
          TAG: ${{ github.ref_type == 'tag' && github.ref_name || '' }}
        run: node scripts/release/main.mjs check "${TAG:-v$(node -p 'require("./package.json").version')}"
      - name: The commit is on main
        run: git merge-base --is-ancestor "$GITHUB_SHA" origin/main

  build:
    needs: check
    uses: ./.github/workflows/build.yml

  pack:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          package-manager-cache: false
      - uses: actions/download-artifact@9000827ccba6bdab643e8b6fd33ac0654aef8333 # v8.0.2
        with:
          pattern: addon-*
          path: native
          merge-multiple: true
      - run: npm ci
      - run: node scripts/build/compile.mjs
      - name: All eight files are what they are named
        run: node scripts/release/main.mjs pack --binaries native --into tarballs
      - name: Installed from the tarballs, the library runs; publint and attw agree
        run: npx ava __test__/package/package.spec.ts __test__/addon/native.spec.ts
      - name: Dry run
        run: node scripts/release/main.mjs publish --into tarballs --dry-run
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: tarballs
          path: tarballs/*.tgz
          if-no-files-found: error
          overwrite: true

  sbom:
    name: what is compiled into the binaries
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          package-manager-cache: false
      - uses: ./.github/actions/rust
      - run: node scripts/release/notices.mjs --sbom hearsay.cdx.json
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: sbom
          path: hearsay.cdx.json
          if-no-files-found: error
          overwrite: true

  publish:
    if: github.ref_type == 'tag'
    needs: pack
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    environment: npm
    permissions:
      contents: read
      # npm exchanges this run's identity for a short-lived right to publish, and signs where the files come from.
      id-token: write
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          package-manager-cache: false
      - uses: actions/download-artifact@9000827ccba6bdab643e8b6fd33ac0654aef8333 # v8.0.2
        with:
          name: tarballs
          path: tarballs
      - name: This npm knows trusted publishing
        run: '[ "$(printf "11.5.1\n%s\n" "$(npm --version)" | sort -V | head -1)" = 11.5.1 ]'
      - name: Publish
        run: node scripts/release/main.mjs publish --into tarballs

  page:
    name: release on GitHub, with the SBOM
    needs: [publish, sbom]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      # To create the release.
      contents: write
    steps:
      - uses: actions/download-artifact@9000827ccba6bdab643e8b6fd33ac0654aef8333 # v8.0.2
        with:
          name: sbom
      - env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          TAG: ${{ github.ref_name }}
        run: |
          gh release view "$TAG" >/dev/null 2>&1 ||
            gh release create "$TAG" --verify-tag --title "$TAG" \
              --notes "[What is new](https://github.com/$GH_REPO/blob/$TAG/CHANGELOG.md)"
          gh release upload "$TAG" hearsay.cdx.json --clobber
