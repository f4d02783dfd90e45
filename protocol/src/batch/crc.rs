//! The CRC-32C of a batch. Pure.

/// Up to this length, one chain of the processor's CRC instruction beats the library, which spends much of
/// its time on joining several chains. The chain also runs beside the walk of the records that follows it.
#[cfg(target_arch = "x86_64")]
const ONE_CHAIN_BYTES_MAX: usize = 1 << 10;

#[inline]
pub(super) fn crc32c(bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if bytes.len() <= ONE_CHAIN_BYTES_MAX && is_x86_feature_detected!("sse4.2") {
        #[expect(unsafe_code, reason = "a batch of 600 bytes takes two thirds of the library's time")]
        // SAFETY: The function needs only SSE 4.2, which this processor was just found to have.
        return unsafe { in_one_chain(bytes) };
    }
    crc_fast::crc32_iscsi(bytes)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "sse4.2")]
fn in_one_chain(bytes: &[u8]) -> u32 {
    use std::arch::x86_64::{_mm_crc32_u8, _mm_crc32_u64};

    let (words, rest) = bytes.as_chunks();
    let crc = words.iter().fold(u32::MAX.into(), |crc, word| _mm_crc32_u64(crc, u64::from_le_bytes(*word)));
    !rest.iter().fold(crc as u32, |crc, byte| _mm_crc32_u8(crc, *byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_length_and_alignment_has_the_librarys_crc() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);

        let bytes = Vec::from_iter((0..1100_u32).map(|at| (at.wrapping_mul(0x9e37_79b9) >> 24) as u8));
        for end in 8..bytes.len() {
            for start in 0..=8 {
                let piece = &bytes[start..end];
                assert_eq!(crc32c(piece), crc_fast::crc32_iscsi(piece), "{start}..{end}");
            }
        }
    }
}
