# For a tag such as v1.2.3: builds the release, tests its files, and publishes them under this repository's name.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

concurrency: release

defaults:
  run:
    shell: bash # naming bash explicitly enables pipefail

jobs:
  gate:
    uses: ./.github/workflows/ci.yml

  build:
    strategy:
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: azure/setup-helm@v5
      - run: ENGINE=docker IMAGE="ghcr.io/${GITHUB_REPOSITORY,,}" TAG="$GITHUB_REF_NAME" make release
      - run: .venv/bin/python -m pytest --no-skips tests/deploy/test_release.py
        env:
          TRILITH_TEST_ENGINE: docker
          TRILITH_TEST_RELEASE: dist/release
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.architecture }}
          path: dist/release
          compression-level: 0

  publish:
    needs: [gate, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v8
      - uses: azure/setup-helm@v5
      - name: Merge the files of both architectures
        run: |
          mv amd64 files
          mv arm64/*arm64* files
          grep arm64 arm64/SHA256SUMS >>files/SHA256SUMS
          cd files
          sha256sum --check SHA256SUMS
      - name: Push the images and the chart
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,} version=${GITHUB_REF_NAME#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for variant in '' -minio -mc; do
            name=$image:$version$variant
            for architecture in amd64 arm64; do
              docker load --input "files/trilith-$version-image$variant-$architecture.tar"
              docker tag "$name" "$name-$architecture"
              docker push "$name-$architecture"
            done
            docker buildx imagetools create --tag "$name" --tag "$image:latest$variant" "$name"-{amd64,arm64}
          done
          helm push files/*-chart.tgz "oci://$image/charts"
          echo "Images: \`$image:$version\`, \`$image:$version-minio\`, \`$image:$version-mc\`." >notes
          echo "Chart: \`oci://$image/charts/trilith\`." >>notes
      - run: gh release create "$GITHUB_REF_NAME" files/* --verify-tag --notes-file notes

  site:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      pages: write
      id-token: write
    environment: github-pages
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: amd64
      - run: mkdir _site && tar -xf ./*-site.tar.gz --strip-components=1 -C _site
      - uses: actions/upload-pages-artifact@v5
      - uses: actions/deploy-pages@v5
