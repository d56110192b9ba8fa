# Publishes the images (amd64 and arm64), the chart and the wheels when a tag such as v0.8.0 is pushed.
# The images and the chart are signed and attested. SECURITY.md shows how to verify them.
name: release
on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]
permissions: {}
concurrency: release-${{ github.ref }}
defaults:
  run:
    shell: bash

jobs:
  ci:
    uses: ./.github/workflows/ci.yaml
    permissions:
      contents: read

  nightly:
    uses: ./.github/workflows/nightly.yaml
    permissions:
      contents: read

  versions:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Compare the tag with the versions of the package and the chart
        run: |
          version=${GITHUB_REF_NAME#v}
          require() { grep -qxF "$2" "$1" || { echo "::error file=$1::expected the line: $2"; exit 1; }; }
          require pyproject.toml "version = \"$version\""
          require charts/strandline/Chart.yaml "version: $version"
          require charts/strandline/Chart.yaml "appVersion: $version"

  compiled-wheels:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: pipx run 'cibuildwheel~=4.4' --output-dir dist
      - uses: actions/upload-artifact@v6
        with:
          name: wheels-${{ matrix.runner }}
          path: dist/*.whl

  publish:
    needs: [ci, nightly, versions, compiled-wheels]
    runs-on: ubuntu-24.04
    timeout-minutes: 180 # the image for arm64 is compiled under emulation
    permissions:
      contents: read
      packages: write # the images and the chart
    outputs:
      image: ${{ steps.names.outputs.image }}
      image-digest: ${{ steps.image.outputs.digest }}
      iceberg-digest: ${{ steps.iceberg.outputs.digest }}
      chart: ${{ steps.chart.outputs.name }}
      chart-digest: ${{ steps.chart.outputs.digest }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Choose the names
        id: names
        # Registries accept only lowercase names.
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/strandline
          echo "image=$image" >> "$GITHUB_OUTPUT"
          {
            echo "VERSION=${GITHUB_REF_NAME#v}"
            echo "IMAGE=$image"
            echo "CHARTS=oci://ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts"
          } >> "$GITHUB_ENV"
      - name: Build the pure wheel and the source distribution
        # pip falls back to the pure wheel on a platform without a compiled one.
        run: |
          CC=false pipx run build --outdir dist
          test -f "dist/strandline-$VERSION-py3-none-any.whl"
      - uses: actions/download-artifact@v7
        with:
          pattern: wheels-*
          merge-multiple: true
          path: dist
      - uses: azure/setup-helm@v5
      - name: Package the chart and the plain manifests
        # A fork's chart must name the fork's image.
        run: |
          sed -i "s|ghcr.io/strandline/strandline|$IMAGE|" charts/strandline/values.yaml manifests/install.yaml
          helm package charts/strandline --destination dist
          cp manifests/install.yaml dist/
      - uses: docker/setup-qemu-action@v4
      - uses: docker/setup-buildx-action@v4
      - uses: docker/login-action@v4
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - name: Build and push the image
        id: image
        uses: docker/build-push-action@v7
        with:
          context: .
          platforms: linux/amd64,linux/arm64
          push: true
          sbom: true
          tags: ${{ env.IMAGE }}:${{ env.VERSION }}
          labels: |
            org.opencontainers.image.source=${{ github.server_url }}/${{ github.repository }}
            org.opencontainers.image.revision=${{ github.sha }}
            org.opencontainers.image.version=${{ env.VERSION }}
      - name: Build and push the image of the Tables' writers
        id: iceberg
        # The operator derives this tag from that of its own image.
        uses: docker/build-push-action@v7
        with:
          context: .
          target: iceberg
          platforms: linux/amd64,linux/arm64
          push: true
          sbom: true
          tags: ${{ env.IMAGE }}:${{ env.VERSION }}-iceberg
          labels: |
            org.opencontainers.image.source=${{ github.server_url }}/${{ github.repository }}
            org.opencontainers.image.revision=${{ github.sha }}
            org.opencontainers.image.version=${{ env.VERSION }}
      - name: Push the chart
        id: chart
        env:
          GH_TOKEN: ${{ github.token }}
        # Some versions of Helm print the digest to stderr. grep fails the step if there is no digest.
        run: |
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          helm push "dist/strandline-$VERSION.tgz" "$CHARTS" 2>&1 | tee "$RUNNER_TEMP/pushed"
          digest=$(grep -oP '^Digest: \Ksha256:[0-9a-f]{64}$' "$RUNNER_TEMP/pushed")
          printf '%s\n' "name=${CHARTS#oci://}/strandline" "digest=$digest" >> "$GITHUB_OUTPUT"
      - uses: actions/upload-artifact@v6
        with:
          name: release-files
          path: dist/

  # Only this job can sign in the workflow's name, so it runs no code of the repository or its dependencies.
  sign:
    name: sign the ${{ matrix.artifact }}
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      id-token: write # the certificate from Sigstore, in place of a key
      attestations: write
      packages: write # the registry stores signatures and attestations
    strategy:
      fail-fast: false
      matrix:
        include:
          - artifact: image
            name: ${{ needs.publish.outputs.image }}
            digest: ${{ needs.publish.outputs.image-digest }}
          - artifact: image of the Tables' writers
            name: ${{ needs.publish.outputs.image }}
            digest: ${{ needs.publish.outputs.iceberg-digest }}
          - artifact: chart
            name: ${{ needs.publish.outputs.chart }}
            digest: ${{ needs.publish.outputs.chart-digest }}
    steps:
      - uses: docker/login-action@v4
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - uses: sigstore/cosign-installer@v4.1.2 # this action has no tag for its major version
      - name: Sign
        env:
          REFERENCE: ${{ matrix.name }}@${{ matrix.digest }}
        run: cosign sign --yes "$REFERENCE"
      - name: Attest the provenance
        uses: actions/attest@v4
        with:
          subject-name: ${{ matrix.name }}
          subject-digest: ${{ matrix.digest }}
          push-to-registry: true
          create-storage-record: false # it would need another permission

  announce:
    needs: sign
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write # the GitHub release
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: release-files
          path: dist
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "$GITHUB_REF_NAME" dist/* --repo "$GITHUB_REPOSITORY" --verify-tag \
            --notes "Read the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md) before you upgrade."
