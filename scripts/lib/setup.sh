# Sourced after env.sh. Installs what a fresh Debian machine with Rust lacks, and builds.
# shellcheck shell=bash
# shellcheck source=scripts/lib/architecture.sh
source "$ROOT/scripts/lib/architecture.sh"
# shellcheck source=scripts/lib/rocksdb.sh
source "$ROOT/scripts/lib/rocksdb.sh"

# Runs apt-get as root, or says what to run.
as_root_apt() {
    command -v apt-get > /dev/null || die "no apt-get here; needed: $*"
    if [ "$(id -u)" = 0 ]; then
        DEBIAN_FRONTEND=noninteractive apt-get -q -y "$@" >&2
    elif sudo -n true 2> /dev/null; then
        sudo DEBIAN_FRONTEND=noninteractive apt-get -q -y "$@" >&2
    else
        die "not root, and no sudo without a password; please run: apt-get $*"
    fi
}

# Downloads packages into the current directory. apt's own user can't write there, so without the option apt falls back to root
# with a warning that looks like a failure. The option has no effect for other users.
apt_download() { apt-get -q -o APT::Sandbox::User=root download "$@"; }

APT_UPDATED=
apt_update_once() {
    [ -n "$APT_UPDATED" ] && return
    say "refreshing the package lists"
    as_root_apt update
    APT_UPDATED=1
}

# libclang itself: libclang-cpp, which many machines have, is another library.
has_libclang() {
    [ -n "${LIBCLANG_PATH:-}" ] || compgen -G '/usr/lib/llvm-*/lib/libclang[.-][0-9s]*' > /dev/null \
        || compgen -G '/usr/lib/*/libclang[.-][0-9s]*' > /dev/null
}

# Installs packages that are named, if there are any.
install_packages() {
    [ $# -gt 0 ] || return 0
    apt_update_once
    say "installing $*"
    as_root_apt install --no-install-recommends "$@"
}

# need COMMAND [PACKAGE]: installs what it comes from, if it is missing.
need() { command -v "$1" > /dev/null || install_packages "${2:-$1}"; }

# Python with environments of its own, which Debian packs apart.
need_python() {
    python3 -c 'import ensurepip, venv' 2> /dev/null || install_packages python3 python3-venv
    python3 -c 'import sys; sys.exit(sys.version_info < (3, 15))' || die "the tests in Python need version 3.15"
}

# What the build needs: a C++ compiler and libclang for RocksDB, and make for a release's jemalloc.
setup_compilers() {
    command -v cargo > /dev/null || die "no cargo on the PATH; Rust comes from https://rustup.rs"
    local missing=()
    { command -v c++ && command -v make; } > /dev/null || missing+=(build-essential)
    has_libclang || missing+=(libclang-dev)
    install_packages "${missing[@]}"
}

# Debian's jemalloc, which saves everyday builds four minutes of CPU time. Without it, Cargo compiles its own.
JEMALLOC="$QUORATE_CACHE/jemalloc-$ARCH/libjemalloc_pic.a"
setup_jemalloc() {
    local work
    # It fails on larger pages than it was built for. A second attempt would recompile everything if it succeeded.
    [ ! -e "${JEMALLOC%/*}" ] && [ "$(getconf PAGESIZE)" = 4096 ] || return 0
    mkdir -p "$QUORATE_CACHE"
    work="$(mktemp -d "$QUORATE_CACHE/jemalloc.XXXXXX")"
    # Alone in its directory, because the linker searches there for every library.
    mkdir "$work/library"
    # A release's jemalloc doesn't replace C++'s operators either, and the simulator defines its own.
    { (unpack_debian libjemalloc-dev "$work") && ar d "$work"/usr/lib/*/libjemalloc_pic.a jemalloc_cpp.pic.o \
        && mv "$work"/usr/lib/*/libjemalloc_pic.a "$work/library/"; } || say "continuing without Debian's jemalloc"
    mv -T "$work/library" "${JEMALLOC%/*}" || [ -e "${JEMALLOC%/*}" ]
    rm -rf "$work"
}

# Tells Cargo where the prebuilt libraries are, so that commands typed by hand use them too. git ignores the file.
configure_cargo() {
    local config=.cargo/config.toml settings
    settings="ROCKSDB_LIB_DIR = \"$(rocksdb_library)\""$'\n''ROCKSDB_STATIC = "1"'
    [ ! -f "$JEMALLOC" ] || settings+=$'\n'"JEMALLOC_OVERRIDE = \"$JEMALLOC\""
    if [ -e "$config" ] && ! grep -q '^# Made by scripts/lib/' "$config"; then
        grep -qF "\"$(rocksdb_library)\"" "$config" || die "$config is yours: please add this to its [env]:"$'\n'"$settings"
        return
    fi
    settings="# Made by scripts/lib/setup.sh."$'\n[env]\n'"$settings"
    [ "$(cat "$config" 2> /dev/null)" != "$settings" ] || return 0
    mkdir -p .cargo
    # Another script's Cargo may be reading it.
    printf '%s\n' "$settings" > "$config.$$"
    mv "$config.$$" "$config"
}

setup_build() {
    setup_compilers
    setup_jemalloc
    compile_rocksdb
    configure_cargo
}

# The etcd that Quorate is compared with: the release that cluster-tests/go.mod names. First on the path.
ETCD="$QUORATE_CACHE/etcd-$(sed -nE 's|^\s*go.etcd.io/etcd/server/v3 v([0-9.]+).*|\1|p' "$ROOT/cluster-tests/go.mod")"
PATH="$ETCD:$PATH"

# Builds it and its tools, once. Fails aloud where there is no Go: what needs them is skipped then.
setup_etcd() {
    [ -x "$ETCD/etcd" ] && [ -x "$ETCD/etcdctl" ] && [ -x "$ETCD/etcdutl" ] && return
    if ! command -v go > /dev/null; then
        say "no Go here to build $(basename "$ETCD") with, so nothing is compared with it"
        return 1
    fi
    local made="$ETCD.part.$$"
    say "building $(basename "$ETCD") into $ETCD"
    rm -rf "$made"
    mkdir -p "$made"
    (cd "$ROOT/cluster-tests" && go build -mod=readonly -o "$made" tool) || { rm -rf "$made"; return 1; }
    mv "$made/server" "$made/etcd"
    # What was built by halves, or by somebody else at the same time, gives way.
    rm -rf "$ETCD"
    mv "$made" "$ETCD"
    hash -r
}

# A real S3 server, for the tests and the benchmark of the archive.
VERSITYGW="$QUORATE_CACHE/versitygw-1.8.0"
PATH="$VERSITYGW:$PATH"
setup_versitygw() {
    [ ! -x "$VERSITYGW/versitygw" ] || return 0
    if ! command -v go > /dev/null; then
        say "there is no Go to build versitygw with, so the archive is not tested against S3"
        return 1
    fi
    say "building versitygw into $VERSITYGW"
    CGO_ENABLED=0 GOBIN="$VERSITYGW" go install "github.com/versity/versitygw/cmd/versitygw@v${VERSITYGW##*-}"
}

# unpack_debian PACKAGE FOLDER: one of Debian's packages, not installed.
unpack_debian() {
    if ! command -v apt-get > /dev/null; then
        say "no apt-get here to fetch Debian's $1 with"
        return 1
    fi
    mkdir -p "$2"
    say "unpacking Debian's $1 into $2"
    (cd "$2" && apt_download "$1" >&2) || {
        apt_update_once
        (cd "$2" && apt_download "$1" >&2)
    }
    dpkg -x "$2/$1"_*.deb "$2"
    hash -r
}

# Debian's etcdctl: the old client, which must go on working.
OLD_ETCDCTL="$TOOLS/usr/bin/etcdctl"
setup_old_etcdctl() {
    # What was unpacked by halves, because somebody ended this, is unpacked again.
    ETCDCTL_API=3 "$OLD_ETCDCTL" version > /dev/null 2>&1 && return
    rm -f "$OLD_ETCDCTL"
    unpack_debian etcd-client "$TOOLS"
}

# Debian's etcd 3.4, which people leave. Not where programs are sought by name.
OLD_ETCD="$TOOLS/server/usr/bin/etcd"
setup_old_etcd() {
    "$OLD_ETCD" --version > /dev/null 2>&1 && return
    rm -f "$OLD_ETCD"
    unpack_debian etcd-server "$TOOLS/server"
}

# nft, for the tests that filter packets. Unpacked with its libraries, which it is started with.
setup_nft() {
    PATH="$PATH:/usr/sbin:/sbin" command -v nft > /dev/null && return
    command -v apt-get > /dev/null || die "no apt-get here; needed: nftables"
    local packages=(nftables libnftables1 libnftnl11 libmnl0 libjansson4 libedit2 libxtables12 libbsd0 libmd0)
    mkdir -p "$TOOLS/usr/bin"
    say "unpacking Debian's nftables into $TOOLS"
    (cd "$TOOLS" && apt_download "${packages[@]}" >&2) || {
        apt_update_once
        (cd "$TOOLS" && apt_download "${packages[@]}" >&2)
    }
    local package
    for package in "${packages[@]}"; do
        dpkg -x "$TOOLS/${package}"_*.deb "$TOOLS"
    done
    cat > "$TOOLS/usr/bin/nft" << 'END'
#!/bin/sh
tools="$(dirname "$0")/../.."
LD_LIBRARY_PATH="$(echo "$tools"/usr/lib/*-linux-gnu*)" exec "$tools/usr/sbin/nft" "$@"
END
    chmod +x "$TOOLS/usr/bin/nft"
    nft --version > /dev/null || die "the unpacked nft does not run"
}

# Programs are built with the bugs in them that can be planted (src/base/canary.rs), so that the laboratory can test itself;
# with none planted they are the product. The features of the whole workspace are asked for, whatever is built of it, or
# else dependencies would be compiled again.
build() {
    setup_build
    cargo build --locked --workspace --features quorate/canaries --bins "$@"
}

# Only what scripts/cluster and scripts/demo need.
build_cluster() {
    setup_build
    cargo build --locked --workspace --features quorate/canaries --bin quorate
}

LAB_PACKAGE=(--package cluster-tests --no-default-features --bin quorate-lab)

# Only quorate-lab, which needs neither the server's code nor RocksDB. It is at $STANDALONE_LAB afterward.
build_lab() {
    # shellcheck disable=SC2034 # scripts/partition reads it.
    STANDALONE_LAB="${LAB_BIN:-$TARGET/debug/quorate-lab}"
    [ -z "${LAB_BIN:-}" ] || return 0
    setup_compilers
    cargo build --locked "${LAB_PACKAGE[@]}"
}

# existing_program NAME: its absolute path. The scripts run in $ROOT, so a relative path starts at $CALLED_FROM.
existing_program() (
    local path
    cd "$CALLED_FROM" || exit
    path="$(type -P -- "$1")" || die "$1 is not an executable file"
    realpath --no-symlinks -- "$path"
)

# locate_inputs ARGUMENT...: sets ARGUMENTS to the same, with absolute paths for the input files that exist in $CALLED_FROM.
# Other paths keep starting at $ROOT.
locate_inputs() {
    local word flag before=''
    ARGUMENTS=()
    for word in "$@"; do
        flag=''
        [[ "$word" != --*=* ]] || { before="${word%%=*}" flag="$before="; }
        case "$before" in
            --schedule | --control | --upgrade-from | --cacert | --cert | --key | --strict | --update | script | check | export | *.script)
                if [ "$CALLED_FROM" != "$ROOT" ] && [ -n "${word#"$flag"}" ] && [ -e "$CALLED_FROM/${word#"$flag"}" ]; then
                    word="$flag$CALLED_FROM/${word#"$flag"}"
                fi
                ;;
        esac
        ARGUMENTS+=("$word")
        before="$word"
    done
}

OWN_CRATES=(archive base bitnami client ctl dev diagnosis directory etcd-files etcd-requests kubectl node raft server store undo)

# The same programs with optimizations, in $OPTIMIZED: the simulation is six times as fast, and clusters keep up with more
# load. What did not change since the last time is not compiled again. Our own crates get level 1, because level 2 takes much
# longer to compile, and makes the simulation only a little faster.
# Arguments go to Cargo, and must then select the programs.
build_optimized() {
    local crate light=()
    setup_build
    for crate in "${OWN_CRATES[@]}"; do
        light+=(--config "profile.release.package.quorate-$crate.opt-level=1")
    done
    CARGO_INCREMENTAL=1 cargo build --release --locked --workspace --features quorate/canaries "${light[@]}" "${@:---bins}"
}

# The programs that ship are static, with glibc and libstdc++ inside. They are at $SHIPPED and $SHIPPED_LAB afterward.
# Each is built as a package of its own, so that it gets no features from the rest of the workspace.
build_release() {
    build_static --package quorate --bin quorate
    SHIPPED="$TARGET/$(rust_target)/release/quorate"
}
build_lab_release() {
    build_static "${LAB_PACKAGE[@]}"
    SHIPPED_LAB="$TARGET/$(rust_target)/release/quorate-lab"
}

build_static() {
    setup_compilers
    setup_cross
    local OPTIMIZATION=O2
    compile_rocksdb
    local name archives= library="$TARGET/static" home="${CARGO_HOME:-$HOME/.cargo}"
    ! is_cross || library+="-$ARCH"
    # librocksdb-sys asks for the shared libstdc++, so the linker's first directory offers only the static one.
    mkdir -p "$library"
    ln -sfn "$(rocksdb_library)/librocksdb.a" "$library/librocksdb.a"
    # It is a linker script, because GNU ld has already passed the C libraries when it gets here.
    rm -f "$library/libstdc++.a"
    for name in stdc++ m c gcc gcc_eh; do
        archives+=" \"$("$(cxx)" -print-file-name="lib$name.a")\""
    done
    printf 'GROUP(%s )\n' "$archives" > "$library/libstdc++.a"
    # A call passes through hundreds of small functions in h2, hyper and tokio, which only link-time optimization inlines.
    local whole=(--config profile.release.lto=true --config profile.release.codegen-units=1)
    local guided="${INSTRUMENTED:-}"
    [ -n "$guided" ] || guided="$(profile_flag)"
    local flags="-C target-feature=+crt-static $guided $(relocation_flag)"
    # Without --target, the flags would also apply to procedural macros, which cannot be static. Paths and dates of the build
    # must not show in the program. A panic ends the process anyway (src/program.rs), so the unwinding code is left out.
    # Cargo runs outside the checkout, whose .cargo/config.toml would make it link Debian's jemalloc, but with the same toolchain.
    PATH="$(rustc --print sysroot)/bin:$PATH" SOURCE_DATE_EPOCH=0 ROCKSDB_LIB_DIR="$library" ROCKSDB_STATIC=1 \
        JEMALLOC_SYS_WITH_LG_PAGE="$(largest_page)" CARGO_PROFILE_RELEASE_PANIC=abort \
        QUORATE_COMMIT="$(git describe --always --dirty --abbrev=12 --exclude '*' 2> /dev/null || true)" \
        RUSTFLAGS="$flags --remap-path-prefix=$home=/cargo --remap-path-prefix=$TARGET=/target" \
        env --chdir / cargo build --manifest-path "$ROOT/Cargo.toml" --target-dir "$(realpath --no-symlinks "$TARGET")" --release --locked \
        --target "$(rust_target)" "${whole[@]}" "$@"
}

# The flag for profile-guided optimization, if scripts/profile has made a profile for this architecture. A training run never
# repeats exactly, so its result is committed, which keeps releases reproducible.
profile_flag() {
    local packed="$ROOT/packaging/$ARCH.profdata.xz" unpacked
    [ -f "$packed" ] || return 0
    # Cargo compiles everything again if this file is touched, so it is named after its contents.
    unpacked="$TARGET/static/$(sha256sum < "$packed" | cut -c 1-16).profdata"
    if [ ! -f "$unpacked" ]; then
        need xz xz-utils
        mkdir -p "$TARGET/static"
        xz -dc "$packed" > "$unpacked.part" || die "cannot unpack $packed"
        mv "$unpacked.part" "$unpacked"
    fi
    printf -- '-C profile-use=%s' "$unpacked"
}

# Packed relocations save 1.4 MB, in the file and in each member's memory. A program with them would crash at its start if the
# glibc inside were older than 2.36. Debian 12's linker for arm64 can't pack them.
relocation_flag() {
    [ "$ARCH" = x86_64 ] && printf 'glibc 2.36\n%s\n' "$(getconf GNU_LIBC_VERSION)" | sort --check=quiet --version-sort || return 0
    printf -- '-C link-arg=-Wl,-z,pack-relative-relocs'
}

# jemalloc works with pages up to the size that it is compiled for. arm64 kernels use 4, 16 or 64 KiB.
largest_page() { if [ "$ARCH" = aarch64 ]; then echo 16; else echo 12; fi; }
