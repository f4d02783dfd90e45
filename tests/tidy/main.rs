//! House rules as tests, one module for each kind. docs/ARCHITECTURE.md has an overview.

mod audit;
mod builds;
mod commands;
mod cycles;
mod documents;
mod errors;
mod findings;
mod imports;
mod layers;
mod layout;
mod long_runs;
mod platform;
mod removals;
mod replacements;
mod selection;
mod sources;
mod style;
mod test_names;
