//! The serial number that stands for a public key in a revocation list.

use aws_lc_rs::digest::{SHA256, digest};

/// The byte `K`, followed by the first 19 bytes of the SHA-256 of the key's `SubjectPublicKeyInfo` in DER.
///
/// Members reject every certificate for a key whose number is in a revocation list. Other programs ignore the entry.
pub fn key_serial(spki_der: &[u8]) -> [u8; 20] {
    let mut serial = [b'K'; 20];
    serial[1..].copy_from_slice(&digest(&SHA256, spki_der).as_ref()[..19]);
    serial
}
