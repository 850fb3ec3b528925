name: Toolchains
description: Installs the compilers and runtimes that the project requires, which are newer than those of the runners.

runs:
  using: composite
  steps:
    - uses: actions/setup-python@v6
      with:
        python-version-file: .python-version
    - uses: actions/setup-node@v6
      with:
        node-version-file: sdk/typescript/package.json
        package-manager-cache: false
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: 25
    - shell: bash
      run: |
        rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
        rustup toolchain install "$rust" --profile minimal --component clippy,rustfmt
        rustup default "$rust"

        maven=3.10.3
        curl -fsSL "https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/$maven/apache-maven-$maven-bin.tar.gz" | tar -xz -C "$RUNNER_TEMP"
        echo "$RUNNER_TEMP/apache-maven-$maven/bin" >>"$GITHUB_PATH"
    # Ubuntu 24.04 has no GCC 16. Its newest is the first that knows -std=gnu23.
    - if: runner.os == 'Linux'
      shell: bash
      run: |
        sudo ln -sf /usr/bin/gcc-14 /usr/local/bin/cc
        sudo ln -sf /usr/bin/g++-14 /usr/local/bin/c++
