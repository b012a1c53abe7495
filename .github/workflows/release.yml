# Publishes the packages of a commit with a release's tag, such as v0.1.0: on GitHub, in GitHub's registry, and on PyPI.
# PyPI takes the wheel once this workflow is a trusted publisher of the project weft-kv there.
name: release
on:
  push:
    tags: ["v*"]

env:
  IMAGE: ghcr.io/${{ github.repository }}

jobs:
  test:
    runs-on: ubuntu-24.04
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v5
      - run: |
          git config --global --add safe.directory "$PWD"
          bash .ci/run

  build:
    runs-on: ubuntu-24.04
    # The programs run on this Debian release and later ones.
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v5
      - run: |
          git config --global --add safe.directory "$PWD"
          apt-get update && apt-get install --yes --no-install-recommends dpkg-dev python3
          make packages ARGS="--image $IMAGE --repository $GITHUB_SERVER_URL/$GITHUB_REPOSITORY --builder $GITHUB_SERVER_URL/actions/runner/github-hosted"
      - name: The tag is the version in Cargo.toml
        run: ls "target/packages/weft_${GITHUB_REF_NAME#v}_amd64.deb"
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/packages

  publish:
    needs: [test, build]
    runs-on: ubuntu-24.04
    permissions:
      attestations: write
      contents: write
      id-token: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: packages
          path: packages
      - run: cd packages && sha256sum --check SHA256SUMS
      - name: Sign the provenance of every file
        uses: actions/attest-build-provenance@v3
        with:
          subject-path: packages/*
      - name: Publish the image and the chart
        run: |
          echo "$GH_TOKEN" | skopeo login --username "$GITHUB_ACTOR" --password-stdin ghcr.io
          echo "$GH_TOKEN" | helm registry login --username "$GITHUB_ACTOR" --password-stdin ghcr.io
          skopeo copy oci-archive:"$(ls packages/weft-image-*.tar)" "docker://$IMAGE:${GITHUB_REF_NAME#v}"
          helm push packages/weft-*.tgz "oci://ghcr.io/$GITHUB_REPOSITORY_OWNER/charts"
      - name: Publish the other files
        run: |
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --title "weft ${GITHUB_REF_NAME#v}" packages/*
          mkdir dist && cp packages/*.whl dist/
      - uses: pypa/gh-action-pypi-publish@release/v1
