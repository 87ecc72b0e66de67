# Sourced by setup.sh: building for another processor than this machine's, and running the result.
# shellcheck shell=bash

# What is built for, by the kernel's name: x86_64 or aarch64. Only releases are built for another one.
ARCH="$(uname -m)"

is_cross() { [ "$ARCH" != "$(uname -m)" ]; }
rust_target() { printf '%s-unknown-linux-gnu' "$ARCH"; }

# Debian and container images have their own names.
debian_arch() {
    case "$ARCH" in
        x86_64) echo amd64 ;;
        aarch64) echo arm64 ;;
        *) die "there are no packages for $ARCH" ;;
    esac
}

# tool NAME: prints the command for gcc, ar or strip.
tool() { if is_cross; then printf '%s-linux-gnu-%s' "$ARCH" "$1"; else printf '%s' "$1"; fi; }
cxx() { if is_cross; then tool g++; else printf '%s' "${CXX:-c++}"; fi; }

setup_cross() {
    is_cross || return 0
    need "$(cxx)" "g++-${ARCH/_/-}-linux-gnu"
    need "qemu-$ARCH-static" qemu-user-static
    [ -d "$(rustc --print target-libdir --target "$(rust_target)")" ] || rustup target add "$(rust_target)" \
        || die "Rust's standard library for $(rust_target) is missing"
    local target
    target="$(rust_target | tr a-z- A-Z_)"
    export "CARGO_TARGET_${target}_LINKER=$(tool gcc)"
}

# run_as NAME PROGRAM ARGUMENT...: runs a program that was built for $ARCH, under that name.
run_as() (
    if is_cross; then exec "qemu-$ARCH-static" -0 "$@"; else exec -a "$@"; fi
)
