# Sourced by scripts/release: the libraries inside the program, their licences, and the list of them (SBOM).
# shellcheck shell=bash

# crates CARGO_OPTION...: a line for each crate that is compiled in: name, version, licence, with tabs between.
crates() {
    # Our own crates have a path after their version. Cargo marks a repeated crate with (*).
    cargo tree --locked "$@" --edges normal --target "$(rust_target)" --prefix none --format $'{p}\t{l}' \
        | grep -vE '^$|^[^ ]+ v[^ ]+ \(/' | sed -E 's/^([^ ]+) v([^ \t]+)[^\t]*/\1\t\2/; s/ \(\*\)$//' | LC_ALL=C sort -u
}

# The texts of all licences, each once, with the names of those that it is for.
notices() {
    local name version _ file sum work
    work="$(mktemp -d)"
    while IFS=$'\t' read -r name version _; do
        for file in $(licences_of "$name" "$version"); do
            sum="$(sha256sum < "$file")"
            printf '%s %s\n' "$name" "$version" >> "$work/${sum%% *}.names"
            cp "$file" "$work/${sum%% *}.text"
        done
    done < <(crates "$@")
    printf 'Quorate contains these libraries. Their licences:\n'
    for file in "$work"/*.text; do
        printf '\n%s\n%s\n\n' "$(printf '=%.0s' {1..80})" "$(LC_ALL=C sort -u "${file%.text}.names")"
        cat "$file"
    done
    printf '\n%s\nglibc (LGPL-2.1-or-later) and libstdc++ (GPL-3.0 with the GCC Runtime Library Exception) are linked in.\n' \
        "$(printf '=%.0s' {1..80})"
    printf 'Whoever wants another glibc in the program builds it anew from the source of this release.\n'
    rm -rf "$work"
}

licences_of() {
    local source="${CARGO_HOME:-$HOME/.cargo}"/registry/src
    find "$source"/*/"$1-$2" src/"$1" -maxdepth 2 -type f \
        \( -iname 'LICEN[CS]E*' -o -iname 'COPYING*' -o -iname 'NOTICE*' \) ! -name '*.rs' 2> /dev/null | LC_ALL=C sort
}

# What is linked in and no crate: name, version, licence.
system_libraries() {
    printf 'glibc\t%s\tLGPL-2.1-or-later\n' \
        "$("$(cxx)" -x c -E -P -imacros features.h - <<< '__GLIBC__.__GLIBC_MINOR__' | tr -d ' \n')"
    printf 'libstdc++\t%s\tGPL-3.0-or-later WITH GCC-exception-3.1\n' "$("$(cxx)" -dumpfullversion)"
    printf 'rust-std\t%s\tMIT OR Apache-2.0\n' "$(rustc --version | cut -d ' ' -f 2)"
}

# CycloneDX 1.5, for all architectures of the release. The purl is what scanners look up.
make_bill() {
    for ARCH in "${ARCHES[@]}"; do
        { crates --package quorate; crates --package cluster-tests --no-default-features; } | sed 's/^/cargo\t/'
        system_libraries | sed 's/^/generic\t/'
    done | LC_ALL=C sort -u \
        | jq --raw-input --null-input --arg version "$VERSION" --arg time "$(date -u -d "@$SOURCE_DATE_EPOCH" +%FT%TZ)" '
        [inputs | split("\t")] as $libraries
        | {
            bomFormat: "CycloneDX", specVersion: "1.5", version: 1,
            metadata: {
                timestamp: $time,
                component: {type: "application", name: "quorate", version: $version, "bom-ref": "quorate"}
            },
            components: [$libraries[] | "pkg:\(.[0])/\(.[1] | @uri)@\(.[2] | @uri)" as $purl | {
                type: "library", name: .[1], version: .[2], purl: $purl, "bom-ref": $purl,
                licenses: [{expression: (.[3] | gsub("/"; " OR "))}]
            }]
        }' > "$DIST/quorate-v$VERSION.cdx.json"
}
