# Sourced by scripts/release: the program that ships, made small.
# shellcheck shell=bash

# Whether a program starts on every Linux.
is_static() { ! readelf --program-headers --wide "$1" | grep -q INTERP; }

# strip_program FROM TO
strip_program() {
    # The build ID is a hash that includes the debug information, and so the paths of the build.
    "$(tool strip)" --strip-all --remove-section=.comment --remove-section=.note.gnu.build-id -o "$2" "$1"
    chmod 755 "$2"
    if ! is_static "$2"; then
        [ -n "$PROGRAM" ] || die "$1 is not static"
        say "$1 needs shared libraries: what is made of it starts on machines like this one only"
    fi
}
