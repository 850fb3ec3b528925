# Builds the packages for Android and iOS, every night and for a release. Each script fails unless its package passes the checks next to it.
name: Phones

on:
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  android:
    # This image has an NDK in ANDROID_NDK_HOME.
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchains
      - run: sdk/apps/android/build.sh . && zip -r concordat-android.zip concordat-android
      - uses: actions/upload-artifact@v5
        with:
          name: concordat-android
          path: concordat-android.zip

  ios:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchains
      - run: sdk/apps/ios/build.sh . && zip -r concordat-ios.zip concordat-ios
      - name: Xcode builds the package and the manual's example, for phones and simulators
        working-directory: concordat-ios
        run: |
          for platform in iOS "iOS Simulator"; do
            xcodebuild build -scheme Concordat -destination "generic/platform=$platform" -derivedDataPath "$RUNNER_TEMP/built" ARCHS=arm64
          done
          xcrun --sdk iphoneos swiftc -typecheck -parse-as-library -swift-version 6 -target arm64-apple-ios16.0 \
            -I "$RUNNER_TEMP/built/Build/Products/Debug-iphoneos" -F ConcordatFFI.xcframework/ios-arm64 ../sdk/test/swift/Messenger/Messenger.swift
      - uses: actions/upload-artifact@v5
        with:
          name: concordat-ios
          path: concordat-ios.zip
