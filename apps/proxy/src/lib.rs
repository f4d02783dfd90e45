//! Produce and consume over HTTP.
