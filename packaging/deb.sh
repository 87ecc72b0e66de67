# Sourced by scripts/release: packages for Debian, Ubuntu and their like, made by debhelper of packaging/debian.
# shellcheck shell=bash

make_debs() {
    local work="$STAGE/deb/source"
    mkdir -p "$work/debian/source"
    cp -R packaging/debian/. "$work/debian/"
    cp -R "$STAGE/$NAME" "$work/files"
    mkdir "$work/manual"
    cp docs/*.md "$work/manual/"
    # Not by its own name, which Debian has for a file of another form.
    cp CHANGELOG.md "$work/files/releases.md"
    printf '3.0 (native)\n' > "$work/debian/source/format"
    cat > "$work/debian/changelog" << END
quorate ($VERSION) unstable; urgency=medium

  * What is new is in /usr/share/doc/quorate/releases.md.gz.

 -- Quorate's maintainers <maintainers@quorate.invalid>  $(LC_ALL=C date -u -R -d "@$SOURCE_DATE_EPOCH")
END
    # More than one thread cuts the compressed stream elsewhere on another machine.
    (cd "$work" && DPKG_DEB_THREADS_MAX=1 LC_ALL=C dpkg-buildpackage --host-arch "$MACHINE" --build=binary --no-sign \
        --no-check-builddeps) \
        > "$STAGE/deb/log" 2>&1 || { tail -n 30 "$STAGE/deb/log" >&2; die "the .deb cannot be made"; }
    cp "$STAGE"/deb/*.deb "$DIST/"
}
