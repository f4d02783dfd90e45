//! House rules as tests, one module for each kind. docs/ARCHITECTURE.md has an overview.

mod builds;
mod cycles;
mod documents;
mod errors;
mod imports;
mod layers;
mod platform;
mod sources;
mod style;
