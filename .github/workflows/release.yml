# A tag such as v0.2.0 makes an image in this repository's registry, and a release with the programs out of that image. RELEASING.md has the procedure.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write
  packages: write
  # For signing.
  id-token: write
  attestations: write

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
          grep -q "^## $version (" CHANGELOG.md || { echo "CHANGELOG.md has no section for $version"; exit 1; }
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
      - name: Publish the image
        id: image
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker push "$IMAGE"
          pushed=$(docker inspect --format '{{index .RepoDigests 0}}' "$IMAGE")
          printf 'name=%s\ndigest=%s\n' "${pushed%@*}" "${pushed#*@}" >>"$GITHUB_OUTPUT"
      - uses: actions/attest-build-provenance@v3
        with:
          subject-name: ${{ steps.image.outputs.name }}
          subject-digest: ${{ steps.image.outputs.digest }}
          push-to-registry: true
      - uses: actions/attest-build-provenance@v3
        with:
          subject-path: concordat-*.tar.gz
      - name: Publish the programs
        run: |
          gh release create "$TAG" --verify-tag --title "Concordat $VERSION" \
            --notes "See CHANGELOG.md. The programs need glibc 2.36 or newer (Debian 12, Ubuntu 24.04). Image: $IMAGE" concordat-*.tar.gz*

  api-docs:
    needs: release
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchains
      - name: The API references of the client libraries
        run: |
          name=concordat-${GITHUB_REF_NAME#v}-api-docs
          scripts/api-docs.sh "$name"
          tar -czf "$name.tar.gz" "$name"
      - uses: actions/attest-build-provenance@v3
        with:
          subject-path: concordat-*-api-docs.tar.gz
      - run: gh release upload "$GITHUB_REF_NAME" concordat-*-api-docs.tar.gz
        env:
          GH_TOKEN: ${{ github.token }}

  phones:
    uses: ./.github/workflows/phones.yml

  publish-phones:
    needs: [release, phones]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/download-artifact@v5
        with:
          pattern: concordat-*
          merge-multiple: true
      - uses: actions/attest-build-provenance@v3
        with:
          subject-path: concordat-*.zip
      - run: gh release upload "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" concordat-android.zip concordat-ios.zip
        env:
          GH_TOKEN: ${{ github.token }}
