# Sourced by scripts/test after packages.sh: the release for arm64, run by QEMU on x86-64.
# shellcheck shell=bash

# emulator NAME QEMU_OPTION...: writes a script that runs the released arm64 program.
emulator() {
    printf '#!/bin/sh\nexec qemu-aarch64-static %s "%s" "$@"\n' "${*:2}" "$SMOKE_DIR"/quorate-v*-linux-arm64/quorate > "$SMOKE_DIR/$1"
    chmod +x "$SMOKE_DIR/$1"
}

arm64_release() {
    rm -rf "$SMOKE_DIR"
    scripts/release "$(release_version)" --to "$SMOKE_DIR/dist"
    scripts/check-release --unsigned "$SMOKE_DIR/dist"
    expect "the package's architecture" arm64 "$(dpkg-deb --field "$SMOKE_DIR"/dist/quorate_*_arm64.deb Architecture)"
    tar -C "$SMOKE_DIR" -xzf "$SMOKE_DIR"/dist/quorate-v*-linux-arm64.tar.gz
    tar -C "$SMOKE_DIR" -xzf "$SMOKE_DIR"/dist/quorate-v*-linux-amd64.tar.gz
    diff -r "$SMOKE_DIR"/quorate-v*-linux-{amd64,arm64}/share
}

# The cores and page sizes of a Raspberry Pi 3, a Raspberry Pi 5, and a Graviton 2 with a 64 KiB kernel.
arm64_machines() {
    local machine url="http://$QUORATE_CLUSTER_IP:27379"
    SMOKE_CTL="$(echo "$SMOKE_DIR"/quorate-v*-linux-amd64/quorate)"
    for machine in cortex-a53:4096 cortex-a76:16384 neoverse-n1:65536; do
        emulator "${machine%:*}" -cpu "${machine%:*}" -p "${machine#*:}"
        # All use one data directory, so each also opens what the one before has written.
        takes_a_put 27379 "$SMOKE_DIR/${machine%:*}" serve --data-dir "$SMOKE_DIR/data" --listen-client-urls "$url" \
            --advertise-client-urls "$url" --listen-peer-urls "http://$QUORATE_CLUSTER_IP:27380"
    done
}

# Three members start on x86-64. Under load, each restarts as arm64 on the same data and serves next to the others.
arm64_mixed_cluster() {
    emulator mixed -cpu cortex-a72
    QUORATE_BIN="$SMOKE_DIR/mixed" "$LAB" run --patience 20 --rate 100 --nemesis rolling-restart --time 60s \
        --upgrade-from "$SMOKE_DIR"/quorate-v*-linux-amd64/quorate --report target/partition/arm64
}
