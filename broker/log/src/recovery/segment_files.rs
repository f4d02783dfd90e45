//! Opens the segments that lie in a replica's directory, without reading their batches.

use std::io;
use std::path::Path;
use std::sync::Arc;

use loggos_storage::disk::DirEntry;

use crate::files::open_files::OpenFiles;
use crate::segment::{INDEX_SUFFIX, LOG_SUFFIX, Segment, file_name, swap};

/// The segments in a replica's directory, by base offset.
pub(super) fn open_segments(files: &Arc<OpenFiles>, dir: &Path) -> io::Result<Vec<Arc<Segment>>> {
    Ok(segments_among(files, dir, &swap::recover(files.disk().as_ref(), dir)?))
}

pub(crate) fn segments_among(files: &Arc<OpenFiles>, dir: &Path, entries: &[DirEntry]) -> Vec<Arc<Segment>> {
    let mut segments = Vec::new();
    for entry in entries.iter().filter(|entry| !entry.is_dir) {
        let Some(base) = swap::base_of(&entry.name, LOG_SUFFIX) else { continue };
        let mut segment = Segment::open(files, dir, base, entry);
        let index = file_name(base, INDEX_SUFFIX);
        segment.lacked_index_file = entries.binary_search_by(|entry| entry.name.cmp(&index)).is_err();
        segments.push(Arc::new(segment));
    }
    segments.sort_by_key(|segment| segment.base);
    segments
}
