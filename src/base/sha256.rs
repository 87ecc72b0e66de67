//! SHA-256 from the TLS library. It is several times faster than the alternatives on processors without SHA
//! instructions, which matters because a serving member hashes each whole backup.

use aws_lc_rs::digest::{Context, SHA256, digest};

#[derive(Clone)]
pub struct Sha256(Context);

impl Default for Sha256 {
    fn default() -> Self {
        Self::new()
    }
}

impl Sha256 {
    pub fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    /// Hashes a complete input.
    pub fn digest(bytes: &[u8]) -> [u8; 32] {
        sum(digest(&SHA256, bytes).as_ref())
    }

    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub fn finalize(self) -> [u8; 32] {
        sum(self.0.finish().as_ref())
    }
}

fn sum(bytes: &[u8]) -> [u8; 32] {
    bytes.try_into().expect("SHA-256 has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_the_standard_test_vector() {
        let expected = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let hex = |sum: [u8; 32]| sum.map(|byte| format!("{byte:02x}")).concat();
        assert_eq!(hex(Sha256::digest(b"abc")), expected);
        let mut parts = Sha256::new();
        parts.update(b"a");
        parts.update(b"bc");
        assert_eq!(hex(parts.finalize()), expected);
    }
}
