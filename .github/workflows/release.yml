# Turns a tag into a release. docs/releasing.md lists the variable, the secret and the environments that it needs.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

# There is one apt repository, so releases take turns.
concurrency:
  group: release

jobs:
  version:
    name: Check the tag
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: make check-version
        env:
          TAG: ${{ github.ref_name }}
      - name: Check that the address is set
        if: vars.PACKAGES_URL == ''
        run: echo '::error::The variable PACKAGES_URL is not set. See docs/releasing.md.' && exit 1

  test:
    name: Lint and test
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: .ci/in-debian .ci/run

  packages:
    name: Build the packages and the image
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The checks use a temporary key, because dependencies run their build scripts here.
      - run: >-
          .ci/in-debian sh -ec 'rustup target add aarch64-unknown-linux-gnu;
          make setup packages image check-packages ARCH="amd64 arm64"'
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: |
            target/packages/*.deb
            target/packages/*.tar
            target/lucia-controller.tar
          if-no-files-found: error

  macos:
    name: Build luciactl for macOS
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: .ci/in-debian sh -ec 'rustup target add aarch64-apple-darwin; make macos'
      - uses: actions/upload-artifact@v4
        with:
          name: macos
          path: target/macos
          if-no-files-found: error

  start-on-macos:
    name: Start luciactl on a Mac
    needs: macos
    runs-on: macos-15
    timeout-minutes: 10
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: macos
      - run: tar -xzf luciactl_*.tar.gz --strip-components 1 && ./luciactl --version

  sign:
    name: Sign
    needs: [test, packages, start-on-macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: release
    outputs:
      sha256: ${{ steps.hash.outputs.sha256 }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # Below target, so that no artifact can replace a script.
      - uses: actions/download-artifact@v5
        with:
          name: packages
          path: target
      - uses: actions/download-artifact@v5
        with:
          name: macos
          path: target/macos
      - run: make release
        env:
          URL: ${{ vars.PACKAGES_URL }}
          SIGNING_KEY: ${{ secrets.SIGNING_KEY }}
      - id: hash
        working-directory: target/dist
        run: echo "sha256=$(find . ! -type d -exec sha256sum {} + | LC_ALL=C sort | sha256sum)" >>"$GITHUB_OUTPUT"
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist
          if-no-files-found: error

  check:
    name: Install from the signed repository, and upgrade to it
    needs: sign
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          name: dist
          path: target/dist
      - name: Download the previous release, if there is one
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          count=$(gh release list --exclude-drafts --exclude-pre-releases --limit 1 --json tagName --jq length)
          [ "$count" = 0 ] || gh release download --dir target/previous
      - run: >-
          .ci/in-debian sh -ec 'apt-get install -y -q mmdebstrap gpg gpgv iproute2;
          if [ -d target/previous ]; then previous=target/previous; else previous=none; fi;
          make check-release PREVIOUS=$previous'

  publish:
    name: Publish
    needs: [sign, check]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: github-pages
    permissions:
      contents: write
      pages: write
      id-token: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: dist
          path: dist
      # The check has run the built programs as root, and they could have replaced the artifact.
      - name: Compare with what was signed
        working-directory: dist
        env:
          SIGNED: ${{ needs.sign.outputs.sha256 }}
        run: test "$(find . ! -type d -exec sha256sum {} + | LC_ALL=C sort | sha256sum)" = "$SIGNED"
      - uses: actions/upload-pages-artifact@v4
        with:
          path: dist
      - uses: actions/deploy-pages@v4
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          TAG: ${{ github.ref_name }}
        run: >-
          gh release create "$TAG" dist/* --verify-tag --title "Lucia Nodes ${TAG#v}"
          --notes "See the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$TAG/CHANGELOG.md), and
          [how to install]($GITHUB_SERVER_URL/$GH_REPO/blob/$TAG/docs/install.md)."
