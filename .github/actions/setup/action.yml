name: Set up the tests
description: Installs the toolchains and micromamba, and restores the compiled dependencies.

runs:
  using: composite
  steps:
    - name: Free disk space for the builds
      run: sudo rm -rf /usr/share/dotnet /usr/local/lib/android /usr/local/.ghcup
      shell: bash
    - uses: actions/setup-go@v6
      with:
        go-version-file: tests/peers/kubernetes/go.mod
        cache: ${{ github.job == 'test' }}
        cache-dependency-path: tests/peers/*/go.sum
    - uses: actions/setup-python@v6
      with:
        python-version-file: .python-version
    - uses: actions/setup-node@v6
      with:
        node-version-file: tests/browser/package.json
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: 25
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    - run: rustup toolchain install
      shell: bash
    - uses: Swatinem/rust-cache@v2
      with:
        shared-key: tests
        # Other jobs and pull requests read this cache. Caches of their own would evict it.
        save-if: ${{ github.job == 'test' && github.ref == 'refs/heads/main' }}
    # The cache keeps these directories, but not their files.
    - run: rm -rf target/peers target/tools target/qualify
      shell: bash
