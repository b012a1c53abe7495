# Publishes the packages of a commit with a release's tag, such as v0.2.0: on GitHub, in GitHub's registry, and on PyPI.
# PyPI takes the wheel once this workflow is a trusted publisher of the project weft-kv there.
name: release
on:
  push:
    tags: ["v*"]

env:
  IMAGE: ghcr.io/${{ github.repository }}

jobs:
  test:
    uses: ./.github/workflows/test.yml

  build:
    strategy:
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    # The programs run on this Debian release and later ones.
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
      - run: |
          git config --global --add safe.directory "$PWD"
          apt-get update && apt-get install --yes --no-install-recommends dpkg-dev python3
          make packages ARGS="--image $IMAGE --repository $GITHUB_SERVER_URL/$GITHUB_REPOSITORY --builder $GITHUB_SERVER_URL/actions/runner/github-hosted"
      - name: The tag is the version in Cargo.toml
        run: ls "target/packages/weft_${GITHUB_REF_NAME#v}_${{ matrix.architecture }}.deb"
      - name: The programs work on this architecture
        run: target/release-build/release/weft up --once
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.architecture }}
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
          path: built
      - name: Put the packages of both architectures into one folder
        run: |
          mkdir packages
          for architecture in amd64 arm64; do
            (cd "built/$architecture" && sha256sum --check SHA256SUMS && rm SHA256SUMS)
            for file in "built/$architecture"/*.json; do
              mv "$file" "${file/weft-/weft-$architecture-}"
            done
            mv "built/$architecture"/* packages/
          done
          (cd packages && sha256sum -- *) > SHA256SUMS
          mv SHA256SUMS packages/
        shell: bash
      - name: Sign the provenance of every file
        uses: actions/attest-build-provenance@v3
        with:
          subject-path: packages/*
      - name: Publish the image and the chart
        run: |
          echo "$GH_TOKEN" | docker login --username "$GITHUB_ACTOR" --password-stdin ghcr.io
          echo "$GH_TOKEN" | helm registry login --username "$GITHUB_ACTOR" --password-stdin ghcr.io
          tag="$IMAGE:${GITHUB_REF_NAME#v}"
          for architecture in amd64 arm64; do
            skopeo copy oci-archive:"$(ls packages/weft-image-*-$architecture.tar)" "docker://$tag-$architecture"
          done
          docker buildx imagetools create --tag "$tag" "$tag-amd64" "$tag-arm64"
          helm push packages/weft-*.tgz "oci://ghcr.io/$GITHUB_REPOSITORY_OWNER/charts"
      - name: Publish the other files
        run: |
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --title "weft ${GITHUB_REF_NAME#v}" packages/*
          mkdir dist && cp packages/*.whl dist/
      - uses: pypa/gh-action-pypi-publish@release/v1
