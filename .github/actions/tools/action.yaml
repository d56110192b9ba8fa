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
