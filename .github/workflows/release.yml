# Builds the packages for a version tag, attaches them to a draft release, and pushes the images and the chart.
# It attests all of them, except in a private repository, where GitHub offers that only with an Enterprise plan.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Install the toolchain and rpmbuild
        run: |
          rustup toolchain install 1.100 --profile minimal --component llvm-tools --target aarch64-unknown-linux-gnu
          rustup default 1.100
          sudo apt-get -q update
          sudo apt-get -q install -y --no-install-recommends rpm gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user
      - name: Record a PGO profile
        run: cargo xtask pgo
      - name: Build the packages
        run: cargo xtask dist --pgo target/etcd.profdata
      - name: Build those for arm64, and the image index
        env:
          CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER: aarch64-linux-gnu-gcc
        run: |
          cargo xtask dist --target aarch64-unknown-linux-gnu
          cargo xtask image-index
          mkdir target/upload
          # Both architectures have the same chart and Ansible collection.
          cmp target/packages/linux-{amd64,arm64}/retcd-cluster-*.tar.gz
          find target/packages -type f ! -name SHA256SUMS -exec cp {} target/upload \;
          cd target/upload && sha256sum -- * >SHA256SUMS
      - name: Check that the archive and the images have the tag's version
        run: |
          for ending in tar.gz oci.tar all-images.tar; do
            test -f "target/packages/linux-amd64/etcd-$GITHUB_REF_NAME-linux-amd64.$ending"
          done
      - name: Check that the etcd of each archive names the tag's commit, and accepts a write
        run: |
          for archive in target/upload/etcd-v3.{5,6,7}.*-linux-{amd64,arm64}.tar.gz; do
            name=$(basename "$archive" .tar.gz)
            tar -xzf "$archive" -C "$RUNNER_TEMP"
            [[ $name = *-amd64 ]] && runner="env" || runner=qemu-aarch64
            $runner "$RUNNER_TEMP/$name/etcd" --version | grep -Fx "Git SHA: $(git rev-parse HEAD | cut -c-12)"
            $runner "$RUNNER_TEMP/$name/etcd" --data-dir "$RUNNER_TEMP/$name/data" &
            $runner "$RUNNER_TEMP/$name/etcdctl" --dial-timeout 60s --command-timeout 60s put key value
            kill $!
            wait
          done
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: target/upload/
          if-no-files-found: error

  # Separate jobs, so that build scripts of dependencies never run with write permission.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      id-token: write
      attestations: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: packages
          path: target/upload
      - name: Sign the rpms, if the repository has a key
        env:
          RPM_SIGNING_KEY: ${{ secrets.RPM_SIGNING_KEY }}
        run: |
          sudo apt-get -q update
          sudo apt-get -q install -y --no-install-recommends rpm
          .ci/sign target/upload
          cd target/upload && sha256sum --check SHA256SUMS
      - name: Attest all files
        if: ${{ !github.event.repository.private }}
        uses: actions/attest-build-provenance@v4
        with:
          subject-path: target/upload/*
      - name: Create the draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "$GITHUB_REF_NAME" \
            --notes "Read CHANGELOG.md before you upgrade." target/upload/*

  # The runner's image has skopeo, helm and jq.
  push:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: read
      packages: write
      id-token: write
      attestations: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: packages
          path: target/upload
      - name: Push the images and the chart
        env:
          TOKEN: ${{ github.token }}
          REGISTRY_AUTH_FILE: ${{ runner.temp }}/auth.json
        run: |
          (cd target/upload && sha256sum --check SHA256SUMS)
          skopeo login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          .ci/push target/upload "ghcr.io/$GITHUB_REPOSITORY_OWNER" >target/digests
      - name: Attest the images and the chart
        if: ${{ !github.event.repository.private }}
        uses: actions/attest-build-provenance@v4
        with:
          subject-checksums: target/digests
