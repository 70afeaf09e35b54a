# shellcheck shell=bash
# The architectures of a release, for the scripts `build`, `release` and `check`. They have Debian's names.

architectures=(amd64 arm64)
host=$(dpkg --print-architecture)

# select_architecture ARCH: sets `arch`, the prefix `gnu` of its C tools, Rust's `triple`, and the `emulator` that
# runs its programs here, which is empty for the host's architecture.
# shellcheck disable=SC2034 # The scripts use these.
select_architecture() {
  local cpu
  case $1 in
    amd64) cpu=x86_64 ;;
    arm64) cpu=aarch64 ;;
    *) fail "the architecture \"$1\" is not one of: ${architectures[*]}" ;;
  esac
  arch=$1 gnu=$cpu-linux-gnu triple=$cpu-unknown-linux-gnu emulator=
  [ "$arch" = "$host" ] || emulator=qemu-$cpu
}

# need PROGRAM PACKAGE
need() {
  command -v "$1" >/dev/null || fail "cannot find the program $1: install ${2//_/-}"
}
