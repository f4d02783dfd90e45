//! The codecs on frames of real clients and servers, and on mutations of them.

mod decoders_survive;
mod golden;
