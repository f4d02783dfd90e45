//! The pure modules together, as a log of records.
