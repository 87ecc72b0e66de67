//! Reads an archive that the `age` program encrypted. `tests/data/README.md` describes the sample.

use super::{Archive, succeeded};
use std::path::Path;
use std::process::Command;

#[test]
fn archive_encrypted_by_the_age_program_restores_only_with_its_key() {
    let mut archive = Archive::in_directory();
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data");
    let mut tar = Command::new("tar");
    tar.arg("-xJf")
        .arg(data.join("level-9/archive.tar.xz"))
        .arg("-C")
        .arg(&archive.files);
    assert!(tar.status().unwrap().success());
    archive.url += "/archive";
    archive.files.push("archive");
    let flag = |name| format!("--archive-key-file={}/level-9/{name}", data.display());
    let (right, wrong) = (flag("key.txt"), flag("other-key.txt"));

    for (flags, cause) in [
        (&[][..], "pass its key with --archive-key-file"),
        (&[wrong.as_str()], "no secret key in --archive-key-file"),
    ] {
        for output in [archive.verify(flags), archive.try_restore(flags)] {
            // Exit code 2 would mean damage.
            assert_eq!(output.status.code(), Some(1), "{output:?}");
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(error.contains(cause), "{error}");
        }
    }
    let failed_proofs = archive.objects(|name| name.ends_with("failed.json"));
    assert!(failed_proofs.is_empty(), "{failed_proofs:?}");

    let proof = std::fs::read_to_string(data.join("level-8/proof.txt")).unwrap();
    assert_eq!(succeeded(archive.verify(&[&right])), proof);
    succeeded(archive.try_restore(&[&right]));
}
