//! A server's memory for requests, which the broker and the coordinator share (decision 0056).
//!
//! | file | job |
//! |---|---|
//! | `budget` | who holds how many bytes, and who is next |
//! | `reader` | frames off a socket, within the budget |
//! | `container` | the defaults that follow from the memory limit |

mod budget;
mod container;
mod reader;

pub use budget::{Budget, Lane, Permit};
pub use container::{fitted, memory_bytes};
pub use reader::{FrameReader, SMALL_BYTES};
