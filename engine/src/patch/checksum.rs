//! Extends a CRC-32C by bytes of which only the CRC-32C and the size are known.
//!
//! Appending n bytes multiplies a CRC by x^(8n) modulo its polynomial, and adds that of the bytes.
//! The crate `crc32c` squares matrices for this, which takes longer than reading 10 KB.

/// Castagnoli's polynomial. As in a CRC, the highest bit is the coefficient of x^0.
const POLYNOMIAL: u32 = 0x82f6_3b78;
const ONE: u32 = 1 << 31;

/// `OVERFLOWS[place][byte]` is x^32 times the polynomial that has only this byte.
static OVERFLOWS: [[u32; 256]; 4] = {
    let (mut overflows, mut index) = ([[0; 256]; 4], 0u32);
    while index < 4 * 256 {
        let (place, byte) = (index / 256, index % 256);
        let (mut product, mut power) = (byte << (8 * place), 0);
        while power < u32::BITS {
            product = product >> 1 ^ POLYNOMIAL & (product & 1).wrapping_neg();
            power += 1;
        }
        overflows[place as usize][byte as usize] = product;
        index += 1;
    }
    overflows
};

/// `POWERS[place][digit]` is x^(8n) for n = digit × 256^place.
static POWERS: [[u32; 256]; 8] = {
    let (mut powers, mut unit) = ([[ONE; 256]; 8], ONE >> 8);
    let mut place = 0;
    while place < powers.len() {
        let mut digit = 1;
        while digit < 256 {
            powers[place][digit] = multiply(powers[place][digit - 1], unit);
            digit += 1;
        }
        unit = multiply(powers[place][255], unit);
        place += 1;
    }
    powers
};

/// The CRC-32C of the bytes behind `crc`, followed by `size` bytes with the CRC-32C `appended`.
pub(crate) fn append_checksum(crc: u32, appended: u32, size: usize) -> u32 {
    let digits = POWERS.iter().zip(size.to_le_bytes()).filter(|(_, digit)| *digit != 0);
    digits.fold(crc, |crc, (powers, digit)| multiply(crc, powers[usize::from(digit)])) ^ appended
}

/// Multiplies two polynomials modulo `POLYNOMIAL`. It uses integer products of every fourth bit,
/// which leave room for their carries, and masks the carries out. Source: BearSSL's `ghash_ctmul`.
const fn multiply(one: u32, other: u32) -> u32 {
    const BITS: u64 = 0x1111_1111_1111_1111;
    let (one, other) = (one as u64, other as u64);
    let [a, b, c, d] = [one & BITS, one & BITS << 1, one & BITS << 2, one & BITS << 3];
    let [e, f, g, h] = [other & BITS, other & BITS << 1, other & BITS << 2, other & BITS << 3];
    let product = ((a * e) ^ (b * h) ^ (c * g) ^ (d * f)) & BITS
        | ((a * f) ^ (b * e) ^ (c * h) ^ (d * g)) & BITS << 1
        | ((a * g) ^ (b * f) ^ (c * e) ^ (d * h)) & BITS << 2
        | ((a * h) ^ (b * g) ^ (c * f) ^ (d * e)) & BITS << 3;
    let [first, second, third, fourth, rest @ ..] = (product << 1).to_le_bytes();
    u32::from_le_bytes(rest)
        ^ OVERFLOWS[0][first as usize]
        ^ OVERFLOWS[1][second as usize]
        ^ OVERFLOWS[2][third as usize]
        ^ OVERFLOWS[3][fourth as usize]
}

#[cfg(test)]
mod tests {
    /// The hash of a compaction appends the checksum of a whole store, so even huge sizes must give
    /// the same result as the crate `crc32c`.
    #[test]
    fn any_size_combines_as_in_the_crate() {
        for size in (0..usize::BITS).step_by(3).map(|shift| usize::MAX >> shift) {
            for crc in [u32::MAX, 0x1234_5678] {
                let want = crc32c::crc32c_combine(crc, 7, size);
                assert_eq!(super::append_checksum(crc, 7, size), want, "{size}");
            }
        }
    }
}
