//! What to do about an error that ends a member.

/// Causes and their remedies. They are matched as text, because RocksDB and openraft keep nothing else.
#[rustfmt::skip]
const STEPS: &[(&str, &str)] = &[
    ("No space left on device", "free up space or enlarge the volume, but don't delete anything in the data directory"),
    ("Disk quota exceeded", "raise the file system's quota for this user"),
    ("File too large", "raise the file size limit (LimitFSIZE= in a systemd unit, `ulimit -f`)"),
    ("Too many open files in system", "raise the kernel's limit on open files (fs.file-max)"),
    ("Too many open files", "raise the limit on open files (LimitNOFILE= in a systemd unit, `ulimit -Hn`)"),
    ("Read-only file system", "mount the volume read-write, and check the kernel log for disk errors"),
    ("Input/output error", "check the kernel log, and replace this member if its disk is failing"),
    ("Permission denied", "give access to the user that runs this member"),
    ("No such file or directory", "check the path, and that its volume is mounted"),
    ("Not a directory", "check the path"),
    ("Is a directory", "give the path of a file"),
    ("Address already in use", "stop the program that listens there (`ss -lnp` shows it), or choose another address"),
    ("Cannot assign requested address", "listen on one of this machine's own addresses"),
    ("is in use by another process", "stop that process, or choose another --data-dir"),
    ("has already been bootstrapped", "start it with its original data directory, or replace it with `quorate member remove` and `quorate member add`"),
    ("ASN.1", "replace the file with an intact copy"),
    ("no certificate in ", "use a PEM file that has a BEGIN CERTIFICATE line"),
    ("no private key in ", "use a PEM file with a complete, unencrypted key"),
    ("private key does not match", "use the key that the certificate was issued for"),
    ("consensus had to stop", "start this member again, and run `quorate doctor` if it keeps stopping"),
];

/// Appends the next step after a semicolon, unless the error already has a semicolon followed by its own advice.
pub fn with_next_step(error: &str) -> String {
    match STEPS.iter().find(|(cause, _)| error.contains(*cause)) {
        Some((_, step)) if !error.contains("; ") => format!("{error}; {step}"),
        _ => error.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_errors_get_exactly_one_next_step() {
        for (code, words) in [
            (5, "kernel log"),
            (13, "give access"),
            (23, "fs.file-max"),
            (24, "LimitNOFILE"),
            (28, "free up space"),
            (30, "read-write"),
            (99, "own addresses"),
            (122, "quota for this user"),
        ] {
            let cause = std::io::Error::from_raw_os_error(code);
            let text = with_next_step(&format!("consensus had to stop: {cause}"));
            assert!(text.contains(words), "{text}");
            assert_eq!(with_next_step(&text), text);
        }
        assert_eq!(with_next_step("unknown cause"), "unknown cause");
    }

    #[test]
    fn member_that_lost_its_data_is_pointed_to_replacement() {
        let text = with_next_step("member 1f has already been bootstrapped");
        assert!(text.contains("quorate member remove"), "{text}");
    }
}
