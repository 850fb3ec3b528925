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

  android:
    needs: release
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - run: rustup target add aarch64-linux-android x86_64-linux-android && cargo install --locked cargo-ndk
      - name: The library for phones and emulators, and the Kotlin that calls it
        run: |
          cargo ndk --target arm64-v8a --target x86_64 --platform 24 --output-dir android/jniLibs build --locked --release -p concordat-apps
          sdk/apps/build.sh "$RUNNER_TEMP/packages"
          cp -r sdk/apps/kotlin/made/sources android/kotlin
          cp -r sdk/apps/python/notices android/notices
          zip -r concordat-android.zip android
      - uses: actions/attest-build-provenance@v3
        with:
          subject-path: concordat-android.zip
      - run: gh release upload "$GITHUB_REF_NAME" concordat-android.zip
        env:
          GH_TOKEN: ${{ github.token }}

  ios:
    needs: release
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - run: rustup target add aarch64-apple-ios aarch64-apple-ios-sim
      - name: The framework for phones and simulators, and the Swift that calls it
        run: |
          sdk/apps/build.sh "$RUNNER_TEMP/packages"
          swift=$RUNNER_TEMP/packages/swift
          mkdir headers ios
          cp "$swift"/*.h headers && cp "$swift"/*.modulemap headers/module.modulemap && cp "$swift"/*.swift ios
          cp -r sdk/apps/python/notices ios/notices
          libraries=()
          for target in aarch64-apple-ios aarch64-apple-ios-sim; do
            cargo rustc --locked --release -p concordat-apps --lib --crate-type staticlib --target "$target"
            libraries+=(-library "target/$target/release/libconcordat.a" -headers headers)
          done
          xcodebuild -create-xcframework "${libraries[@]}" -output ios/concordatFFI.xcframework
          zip -r concordat-ios.zip ios
      - uses: actions/attest-build-provenance@v3
        with:
          subject-path: concordat-ios.zip
      - run: gh release upload "$GITHUB_REF_NAME" concordat-ios.zip
        env:
          GH_TOKEN: ${{ github.token }}
