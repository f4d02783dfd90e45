//! Disk images, and the count of records that a power cut has lost.

use std::collections::BTreeMap;

pub use loggos_harness::disk_image::Image;

use crate::support::produce_load::read_numbers;

/// How many of these records of the topic `cut` aren't there.
pub fn missing(bootstrap: &str, acknowledged: &BTreeMap<i32, Vec<u64>>) -> usize {
    let mut missing = 0;
    for (&partition, numbers) in acknowledged {
        let read: std::collections::BTreeSet<u64> =
            read_numbers(bootstrap, "cut", partition).into_iter().collect();
        missing += numbers.iter().filter(|number| !read.contains(number)).count();
    }
    missing
}

/// Requires that `cut` can lose unflushed records; otherwise the power cuts prove nothing. It returns how
/// many it has lost, or `None` if it is skipped.
pub fn assert_can_lose(mut cut: impl FnMut() -> Option<usize>) {
    // A checkpoint or the kernel may happen to write everything just before one cut.
    const ATTEMPTS: usize = 8;

    let loses_nothing = (0..ATTEMPTS).all(|_| cut() == Some(0));
    assert!(!loses_nothing, "{ATTEMPTS} power cuts have lost no unflushed record");
}
