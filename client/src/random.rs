//! The client's random numbers, which a simulation can seed.

pub fn random() -> u32 {
    #[cfg(test)]
    if let Some(seeded) = crate::connection::in_memory::random() {
        return seeded;
    }
    rand::random()
}
