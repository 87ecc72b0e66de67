//! Combines CRC-32C checksums. The checksums and lengths of consecutive pieces determine the checksum of the whole,
//! without the bytes.
//!
//! A CRC is the remainder of a polynomial over GF(2), so appending `n` bytes multiplies the earlier checksum by
//! `x^(8n)`. That takes a few 32-bit multiplications, as in zlib's `crc32_combine`. The version in `crc-fast`
//! squares a matrix on every call, which is too slow for millions of pieces.

/// The Castagnoli polynomial, lowest power in the highest bit.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// The polynomial 1 in that bit order.
const ONE: u32 = 1 << 31;

/// `POWERS[n]` is x to the power of 2^n. With 67 entries, the table covers any length in bytes that fits in 64 bits.
const POWERS: [u32; 67] = powers();

const fn powers() -> [u32; 67] {
    // The first entry is the polynomial x.
    let mut powers = [ONE >> 1; 67];
    let mut n = 1;
    while n < powers.len() {
        powers[n] = multiply(powers[n - 1], powers[n - 1]);
        n += 1;
    }
    powers
}

const fn multiply(a: u32, mut b: u32) -> u32 {
    let mut product = 0;
    let mut bit = ONE;
    while bit != 0 {
        if a & bit != 0 {
            product ^= b;
            if a & (bit - 1) == 0 {
                break;
            }
        }
        bit >>= 1;
        b = if b & 1 == 0 {
            b >> 1
        } else {
            (b >> 1) ^ POLYNOMIAL
        };
    }
    product
}

/// The checksum of two sequences concatenated.
pub(super) fn join(first: u32, second: u32, second_bytes: u64) -> u32 {
    let mut shift = ONE;
    let mut bytes = second_bytes;
    // The length is in bytes, and one byte is 2^3 bits, so skip the first three powers.
    for power in POWERS.iter().skip(3) {
        if bytes & 1 == 1 {
            shift = multiply(*power, shift);
        }
        bytes >>= 1;
        if bytes == 0 {
            break;
        }
    }
    multiply(shift, first) ^ second
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn combined_crcs_equal_the_crc_of_the_concatenation(
            a in proptest::collection::vec(any::<u8>(), 0..600),
            b in proptest::collection::vec(any::<u8>(), 0..600),
        ) {
            let joined = join(
                crc_fast::crc32_iscsi(&a),
                crc_fast::crc32_iscsi(&b),
                b.len() as u64,
            );
            prop_assert_eq!(joined, crc_fast::crc32_iscsi(&[a, b].concat()));
        }
    }

    #[test]
    fn crcs_combine_correctly_for_a_multi_megabyte_piece() {
        let (a, b) = (vec![7; 3], vec![9; 5_000_001]);
        let joined = join(
            crc_fast::crc32_iscsi(&a),
            crc_fast::crc32_iscsi(&b),
            5_000_001,
        );
        assert_eq!(joined, crc_fast::crc32_iscsi(&[a, b].concat()));
    }
}
