//! The codecs on frames of real clients and servers and on mutations of them, and the translation of older
//! versions.

mod decoders_survive;
mod golden;
mod older_versions;
