# Sourced by scripts/release: provenance, checksums and their signature. One signature covers the release, because
# SHA256SUMS lists every other file.
# shellcheck shell=bash

sums() { (cd "$DIST" && sha256sum -- *); }

# An in-toto statement with SLSA's provenance. It has no time and no host name, so a rebuild gives the same bytes.
make_provenance() {
    local files compilers
    files="$(sums)"
    compilers="$(for ARCH in "${ARCHES[@]}"; do "$(cxx)" --version | sed -n 1p; done)"
    jq --raw-input --null-input --arg repository "$REPOSITORY" --arg version "$VERSION" --arg only "$ONLY" \
        --arg revision "$REVISION" --arg changes "$(git status --porcelain)" --arg prebuilt "$PROGRAM" \
        --arg rustc "$(rustc --version)" --arg cxx "$compilers" --arg arch "$MACHINES" '{
            _type: "https://in-toto.io/Statement/v1",
            subject: [inputs | {name: .[66:], digest: {sha256: .[:64]}}],
            predicateType: "https://slsa.dev/provenance/v1",
            predicate: {
                buildDefinition: {
                    buildType: "\($repository)/scripts/release",
                    externalParameters: {
                        version: $version, arch: $arch, only: $only,
                        prebuiltProgram: ($prebuilt != ""), uncommittedChanges: ($changes != "")
                    },
                    internalParameters: {rustc: $rustc, cxx: ($cxx | split("\n"))},
                    resolvedDependencies: [{uri: "git+\($repository)", digest: {gitCommit: $revision}}]
                },
                runDetails: {builder: {id: $repository}}
            }
        }' <<< "$files" > "$DIST/quorate-v$VERSION.provenance.json"
}

make_sums() {
    sums > "$STAGE/sums"
    mv "$STAGE/sums" "$DIST/SHA256SUMS"
}

# Runs before the build, so that a wrong key or passphrase fails early.
load_key() {
    KEY_PEM="$(openssl pkey -in "$1")" || die "cannot read the private key $1"
    [[ "$(printf '%s\n' "$KEY_PEM" | openssl pkey -text_pub -noout)" = *prime256v1* ]] || die "$1 is not an ECDSA P-256 key"
}

# This is cosign's format for a blob's signature, so neither signing nor verifying needs more than OpenSSL.
sign() { openssl dgst -sha256 -sign <(printf '%s\n' "$KEY_PEM") "$DIST/SHA256SUMS" | base64 -w 0 > "$DIST/SHA256SUMS.sig"; }
