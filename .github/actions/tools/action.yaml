name: tools
description: Installs Python and the programs that the checks need. The runner already has Docker, kind, kubectl and Helm.
runs:
  using: composite
  steps:
    - uses: actions/setup-python@v6
      with:
        python-version-file: .python-version
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: "25"
    - name: Install Maven 3.10 with the runner's Maven
      shell: bash
      working-directory: ${{ runner.temp }}
      env:
        VERSION: 3.10.3
      run: |
        mvn -q -B dependency:copy "-Dartifact=org.apache.maven:apache-maven:$VERSION:tar.gz:bin" -DoutputDirectory=.
        tar -xzf "apache-maven-$VERSION-bin.tar.gz"
        echo "$PWD/apache-maven-$VERSION/bin" >> "$GITHUB_PATH"
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        cache-dependency-path: "**/go.sum"
    - uses: actions/setup-node@v6
      with:
        node-version: "26"
    - uses: mamba-org/setup-micromamba@v3
    - shell: bash
      run: |
        dirname "$MAMBA_EXE" >> "$GITHUB_PATH"
        "$MAMBA_EXE" create --yes --quiet --prefix "$RUNNER_TEMP/gcc" --channel conda-forge gcc=16
        echo "$RUNNER_TEMP/gcc/bin" >> "$GITHUB_PATH"
        sudo apt-get update
        sudo apt-get install --yes --no-install-recommends haproxy kcat postgresql prometheus strace
        # The runner lets a process trace only its descendants, but a test attaches strace to running brokers.
        sudo sysctl --write kernel.yama.ptrace_scope=0
    - name: Fetch the CRDs of Gateway API and cert-manager
      shell: bash
      working-directory: ${{ runner.temp }}
      run: |
        git clone --quiet --depth 1 --branch v1.5.1 https://github.com/kubernetes-sigs/gateway-api
        git clone --quiet --depth 1 --branch v1.21.1 https://github.com/cert-manager/cert-manager
        mkdir crds && cp gateway-api/config/crd/standard/*.yaml cert-manager/deploy/crds/*.yaml crds
        echo "FOREIGN_CRDS_DIR=$PWD/crds" >> "$GITHUB_ENV"
