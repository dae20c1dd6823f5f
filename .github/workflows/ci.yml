# Runs CI on every change, and the qualification every night. Releases a tag such as v1.2.3 once it
# has passed both. See docs/guides/release.md.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "23 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  # As in .ci/run, so that all jobs can use its cache.
  CARGO_PROFILE_DEV_DEBUG: 0

jobs:
  test:
    # The tests create network namespaces and Kubernetes nodes, so they need a virtual machine.
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          # The compatibility tests build earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - name: Check that the tag is the version, and has release notes
        if: github.ref_type == 'tag'
        run: |
          version=$(make --silent version)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::the tag is $GITHUB_REF_NAME, but Cargo.toml has version $version"
            exit 1
          fi
          cli/packaging/notes
      - uses: ./.github/actions/setup
      - run: make lint-release
      - run: make docs
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run
      - name: Let the cache actions prune and read the files that root created
        run: sudo chown -R "$USER" target ~/.cargo "$(go env GOCACHE)" "$(go env GOMODCACHE)"

  qualify:
    if: github.ref_type == 'tag' || github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        group: [checks, conformance, core, generated, guest, interop, kubernetes, release]
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    env:
      SHARD: ${{ matrix.group }}
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" make --keep-going qualify qualify-status MINUTES=300
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: qualify-${{ matrix.group }}-${{ github.run_attempt }}
          path: target/qualify
          retention-days: 14

  build-macos:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install && rustup target add aarch64-apple-darwin x86_64-apple-darwin
      - uses: Swatinem/rust-cache@v2
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}
      # The cache action keeps the directories of these tools, but not their files.
      - run: rm -rf target/tools && make release-macos
      - uses: actions/upload-artifact@v6
        with:
          name: macos
          path: target/dist-bin
          retention-days: 7

  test-macos:
    needs: build-macos
    strategy:
      matrix:
        include:
          - {runner: macos-15, architecture: arm64}
          - {runner: macos-15-intel, architecture: amd64}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 10
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: macos
      - name: Run commands that need no cluster
        working-directory: darwin-${{ matrix.architecture }}
        run: |
          chmod +x maille
          # Resolves every imported symbol at the start.
          DYLD_BIND_AT_LAUNCH=1 ./maille --version
          ./maille install >mesh.yaml
          grep 'kind: StatefulSet' mesh.yaml
          echo '{apiVersion: v1, kind: Pod, metadata: {name: a}, spec: {containers: []}}' >pod.yaml
          ./maille inject pod.yaml | grep maille.dev/inject
          ./maille migrate linkerd -f - <<END
          apiVersion: policy.linkerd.io/v1beta3
          kind: Server
          metadata: {name: web, namespace: shop}
          spec: {podSelector: {matchLabels: {app: web}}, port: 8080}
          END
          ./maille dev 2>&1 | grep 'needs Linux'
      - name: Reject an unknown certificate with the system's verifier
        working-directory: darwin-${{ matrix.architecture }}
        run: |
          openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -keyout key.pem -out cert.pem
          openssl s_server -accept 127.0.0.1:16443 -key key.pem -cert cert.pem -www >/dev/null &
          trap 'kill $!' EXIT
          curl -sk --retry 5 --retry-connrefused -o /dev/null https://127.0.0.1:16443
          cat >kubeconfig <<END
          current-context: a
          contexts: [{name: a, context: {cluster: a}}]
          clusters: [{name: a, cluster: {server: "https://127.0.0.1:16443"}}]
          END
          KUBECONFIG=kubeconfig ./maille check --pre 2>&1 | tee output
          grep 'invalid peer certificate' output

  build-release:
    if: github.ref_type == 'tag'
    needs: build-macos
    runs-on: ubuntu-24.04
    # Unlike Ubuntu's, Debian's package sources have both architectures.
    container: rust:bookworm
    timeout-minutes: 240
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Set up
        run: |
          git config --global --add safe.directory "$PWD"
          rustup toolchain install
          rustup target add aarch64-unknown-linux-gnu
      - uses: actions/download-artifact@v7
        with:
          name: macos
          path: target/macos
      - run: >-
          make dist BIN_darwin_amd64=target/macos/darwin-amd64
          BIN_darwin_arm64=target/macos/darwin-arm64
          DOWNLOAD_URL="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v6
        with:
          name: release
          path: |
            target/dist
            target/dist-bin/amd64
          retention-days: 7

  test-release:
    needs: build-release
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - uses: actions/download-artifact@v7
        with:
          name: release
          path: target
      - name: Run the mesh suite on the binaries that will be published
        run: |
          export MAILLE_BIN=$PWD/target/dist-bin/amd64
          chmod +x "$MAILLE_BIN"/maille*
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" tests/run test core interop generated --only=mesh

  release:
    needs: [test, qualify, test-macos, test-release]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: sudo apt-get update -qq && sudo apt-get install -y -qq skopeo
      - uses: actions/download-artifact@v7
        with:
          name: release
          path: target
      - name: Publish the images and charts
        env:
          TOKEN: ${{ github.token }}
          COSIGN_PRIVATE_KEY: ${{ secrets.COSIGN_PRIVATE_KEY }}
          COSIGN_PASSWORD: ${{ secrets.COSIGN_PASSWORD }}
        run: |
          skopeo login --authfile "$HOME/.docker/config.json" --username "$GITHUB_ACTOR" \
            --password-stdin ghcr.io <<<"$TOKEN"
          make publish REGISTRY="ghcr.io/${GITHUB_REPOSITORY,,}" \
            KEY="${COSIGN_PRIVATE_KEY:+env://COSIGN_PRIVATE_KEY}"
      - name: Publish the files
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          cli/packaging/notes >target/notes.md
          gh release create "$GITHUB_REF_NAME" --notes-file target/notes.md target/dist/*
