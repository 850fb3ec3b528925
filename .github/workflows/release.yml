# A tag such as v0.2.0 makes an image in this repository's registry, and a release with the programs out of that image.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write
  packages: write

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    env:
      TAG: ${{ github.ref_name }}
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v6
      - name: The tag names the version of the programs
        run: |
          version=${TAG#v}
          grep -qx "version = \"$version\"" Cargo.toml || { echo "Cargo.toml does not have the version $version"; exit 1; }
          echo "VERSION=$version" >>"$GITHUB_ENV"
          # Names of images are in small letters.
          echo "IMAGE=ghcr.io/${GITHUB_REPOSITORY,,}:$version" >>"$GITHUB_ENV"
      - name: Build the image
        run: docker build --build-arg PGO=yes --build-arg "VERSION=$VERSION" --build-arg "REVISION=$GITHUB_SHA" --tag "$IMAGE" .
      - name: Take the programs out of it
        run: |
          name=concordat-$VERSION-x86_64-linux
          container=$(docker create "$IMAGE")
          docker cp "$container:/usr/local/bin" "$name"
          docker cp "$container:/usr/share/doc/concordat/." "$name"
          docker rm "$container"
          "./$name/ordering-service" --version
          tar -czf "$name.tar.gz" "$name"
          sha256sum "$name.tar.gz" >"$name.tar.gz.sha256"
      - name: Publish both
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker push "$IMAGE"
          gh release create "$TAG" --verify-tag --title "Concordat $VERSION" \
            --notes "See CHANGELOG.md. The programs need glibc 2.36 or newer (Debian 12, Ubuntu 24.04). Image: $IMAGE" concordat-*.tar.gz*
