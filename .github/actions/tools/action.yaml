name: tools
description: Installs Python and the programs that the checks need. The runner already has Docker, kind, kubectl, Helm, Java and Node.
inputs:
  python:
    description: The version of Python.
    required: true
runs:
  using: composite
  steps:
    - uses: actions/setup-python@v6
      with:
        python-version: ${{ inputs.python }}
    - uses: mamba-org/setup-micromamba@v2
    - shell: bash
      run: |
        dirname "$MAMBA_EXE" >> "$GITHUB_PATH"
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
