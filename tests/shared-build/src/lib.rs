//! Lets `cargo test -p CRATE` reuse the libraries that `cargo build` compiled. It has no code.
//!
//! Cargo selects features for the packages on its command line, so one crate alone would get fewer than the
//! whole build, and compile its libraries again. This crate's manifest names the whole build's features.
//! It is only ever a dev-dependency, so neither the binary nor the client's users get it.
