//! Aligned memory for direct writes. A large write comes from a huge page where the kernel grants one: the
//! disk then gets one contiguous piece instead of hundreds (measured: write-path.md).

use std::io;

use memmap2::MmapMut;

use crate::disk::DIRECT_ALIGNMENT;
use crate::pool::STAGING;

const HUGE_PAGE: usize = 2 << 20;
/// Smaller writes come from the heap, so that a broker without large ones holds no huge page.
const SMALL_BYTES: usize = 64 << 10;
/// Twice the size, so that an aligned huge page lies within. The rest is never touched.
const MAPPING_BYTES: usize = 2 * HUGE_PAGE;
/// The most unused mappings that are kept.
const FREE_MAX: usize = 32;

/// Lends `write` a buffer of `len` bytes, or of 2 MiB if that is less. Its content is arbitrary.
///
/// # Errors
/// Those of `write`, and a lack of memory.
pub fn with<T>(len: usize, write: impl FnOnce(&mut [u8]) -> io::Result<T>) -> io::Result<T> {
    if len < SMALL_BYTES {
        return write(aligned(&mut vec![0; len + DIRECT_ALIGNMENT], DIRECT_ALIGNMENT, len));
    }

    let mut memory = STAGING.take(MAPPING_BYTES).map_or_else(map, Ok)?;
    let written = write(aligned(&mut memory, HUGE_PAGE, len.min(HUGE_PAGE)));
    STAGING.put(memory, FREE_MAX * MAPPING_BYTES);
    written
}

fn map() -> io::Result<MmapMut> {
    let mut memory = MmapMut::map_anon(MAPPING_BYTES)?;
    loggos_platform::file::prefer_huge_pages(&mut memory);
    Ok(memory)
}

fn aligned(memory: &mut [u8], alignment: usize, len: usize) -> &mut [u8] {
    let start = memory.as_ptr().align_offset(alignment);
    &mut memory[start..start + len]
}
