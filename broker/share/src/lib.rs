//! The delivery state of share groups: locks, retries, dead letters and their stored form. Pure.
