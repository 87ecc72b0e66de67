# Sourced by setup.sh: RocksDB as a library that is compiled once and shared by every checkout.
# shellcheck shell=bash
#
# The crate librocksdb-sys compiles 343 C++ files one by one. That takes 40 minutes of CPU time, mostly for parsing the same headers.
# Compiling only those that we need, in a few large groups, takes a fraction of that. Cargo finds the library through
# .cargo/config.toml (configure_cargo in setup.sh). Without that file, Cargo compiles RocksDB itself.

# The memory that a compiler needs for one group.
GROUP_KB=3000000
# Everyday builds leave out these features, which Quorate never calls.
# RocksDB's C interface still refers to them, but the linker discards those functions.
# If it reports an undefined symbol of RocksDB, add that symbol's file to LINKED_SOURCES.
UNUSED_SOURCES=(
    db/{repair,db_impl/db_impl_{follower,secondary}} env/fs_on_demand table/{adaptive/,external_table,sst_file_dumper}
    test_util/transaction tools/
    utilities/{agg_merge,backup,blob_db,cache_dump_load,cassandra,convenience,debug,env_mirror,fault_injection,leveldb_options}
    utilities/{memory,option_change_migration,options,persistent_cache,secondary_index,simulator_cache,sorted_run_builder,ttl}
    utilities/transactions/{lock,optimistic,pessimistic,transaction,write}
)
# Of those, the crate's DB::open can reach these, so the linker needs them.
LINKED_SOURCES=(db/db_impl/db_impl_secondary.cc utilities/ttl/db_ttl_impl.cc)
# Raise this when a change here produces a different library from the same sources.
REVISION_OF_FLAGS=3
# -O1 compiles in 60% of the time of -O2, which is for releases (build_release).
OPTIMIZATION=O1

rocksdb_library() {
    printf '%s/rocksdb-%s-%s-%s-%s' "$QUORATE_CACHE" "$(locked_version librocksdb-sys)" "$REVISION_OF_FLAGS" "$ARCH" "$OPTIMIZATION"
}

# The version of a crate in Cargo.lock.
locked_version() {
    awk -v name="\"$1\"" '$1 == "name" { found = $3 == name }
        found && $1 == "version" { gsub(/"/, "", $3); print $3; exit }' Cargo.lock
}

# Where cargo unpacked a crate.
crate_source() {
    local found=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$1-$(locked_version "$1")")
    [ -d "${found[0]}" ] || die "cargo fetched no source of $1"
    printf '%s' "${found[0]}"
}

# RocksDB checksums every table with CRC-32C. It uses the processor's instructions for that only if the compiler may assume them,
# and older processors lack them. So only this code is compiled with them, and it asks the processor at run time.
write_crc32c_aarch64() {
    cat > "$1/crc32c.cc" << 'EOF'
#include <array>
#include <string>
#include <utility>
#include "port/lang.h"
#include "util/coding.h"
#include "util/math.h"
#pragma GCC target("+crc+crypto")
#define __ARM_FEATURE_CRC32 1
#define __ARM_FEATURE_CRYPTO 1
#include "rocksdb/util/crc32c.cc"
#include "rocksdb/util/crc32c_arm64.cc"
EOF
}

# Here RocksDB has no such check of its own, so both versions are compiled.
write_crc32c_x86_64() {
    local work="$1"
    cat > "$work/crc32c-plain.cc" << 'EOF'
#define crc32c crc32c_plain
#include "rocksdb/util/crc32c.cc"
EOF
    # The headers come before the pragma, because the linker may pick their inline functions for the whole program.
    cat > "$work/crc32c-quick.cc" << 'EOF'
#include <array>
#include <string>
#include <utility>
#include "port/lang.h"
#include "util/coding.h"
#include "util/math.h"
#pragma GCC target("sse4.2,pclmul")
#define __SSE4_2__ 1
#define __PCLMUL__ 1
#define crc32c crc32c_quick
#include "rocksdb/util/crc32c.cc"
EOF
    cat > "$work/crc32c.cc" << 'EOF'
#include "util/crc32c.h"
namespace ROCKSDB_NAMESPACE {
namespace crc32c_plain {
uint32_t Extend(uint32_t crc, const char* data, size_t n);
uint32_t Crc32cCombine(uint32_t crc1, uint32_t crc2, size_t crc2len);
}
namespace crc32c_quick { uint32_t Extend(uint32_t crc, const char* data, size_t n); }
namespace crc32c {
static bool IsQuick() { return __builtin_cpu_supports("sse4.2") && __builtin_cpu_supports("pclmul"); }
std::string IsFastCrc32Supported() { return IsQuick() ? "Supported on x86" : "Not supported on x86"; }
uint32_t Extend(uint32_t crc, const char* data, size_t n) {
  static const auto chosen = IsQuick() ? crc32c_quick::Extend : crc32c_plain::Extend;
  return chosen(crc, data, n);
}
uint32_t Crc32cCombine(uint32_t crc1, uint32_t crc2, size_t crc2len) {
  return crc32c_plain::Crc32cCombine(crc1, crc2, crc2len);
}
}
}
EOF
}

# write_groups DIRECTORY: reads the names of the sources, and writes files that include them. Larger groups save little more time.
write_groups() {
    local size=43 select=(cat)
    # A release needs all sources, because the counters of scripts/profile keep the linker from discarding unused functions.
    [ "$OPTIMIZATION" != O1 ] || size=70 select=(used_sources)
    "${select[@]}" | sed -E '/^$/d; s|.*|#include "rocksdb/&"|' | split -l "$size" -d --additional-suffix=.cc - "$1/group-"
}

used_sources() {
    grep -vf <(printf '^%s\n' "${UNUSED_SOURCES[@]}")
    printf '%s\n' "${LINKED_SOURCES[@]}"
}

compile_rocksdb() {
    local library work source lz4 jobs own='util/build_version.cc'
    library="$(rocksdb_library)" work="$library.part"
    [ ! -f "$library/librocksdb.a" ] || return 0
    say "compiling RocksDB ($ARCH, -$OPTIMIZATION), once: a few minutes"
    cargo fetch --locked
    source="$(crate_source librocksdb-sys)"
    lz4="$(crate_source lz4-sys)/liblz4/lib"
    rm -rf "$work"
    mkdir -p "$work"
    if declare -F "write_crc32c_$ARCH" > /dev/null; then
        own='util/\(build_version\|crc32c\|crc32c_arm64\).cc'
        "write_crc32c_$ARCH" "$work"
    fi
    grep -vx "$own" "$source/rocksdb_lib_sources.txt" | write_groups "$work"
    printf '#include "build_version.cc"\n' > "$work/version.cc"
    # The definitions are those of librocksdb-sys's build.rs for Linux. A released program must not contain the sources' paths.
    local flags=("-$OPTIMIZATION" -fPIC -std=c++20 -w -include cstdint -ffunction-sections -fdata-sections
        "-ffile-prefix-map=$source=librocksdb-sys" "-ffile-prefix-map=$work=rocksdb"
        "-I$source/rocksdb/include" "-I$source/rocksdb" "-I$source" "-I$lz4"
        -DNDEBUG -DLZ4=1 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DOS_LINUX -DROCKSDB_PLATFORM_POSIX
        -DROCKSDB_LIB_IO_POSIX -DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT
        -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT)
    jobs="$(awk -v each="$GROUP_KB" -v most="$(nproc)" '$1 == "MemAvailable:" {
        fit = int($2 / each); print (fit < 1 ? 1 : fit < most ? fit : most) }' /proc/meminfo)"
    printf '%s\0' "$work"/*.cc | xargs -0 -P "$jobs" -I {} "$(cxx)" "${flags[@]}" -c {} -o {}.o \
        || die "RocksDB does not compile; plain cargo may be able to do it"
    "$(tool ar)" crs "$work/librocksdb.a" "$work"/*.o
    rm "$work"/*.o "$work"/*.cc
    rm -rf "$library"
    mv -T "$work" "$library"
}
