//! Makes a cluster's topics, group configs, users, ACLs and quotas match a declaration
//! (decision 0075). `loggos apply`, `loggos serve --apply` and `loggos kubernetes apply` share it.
//!
//! | file | job |
//! |---|---|
//! | `declaration` | what should exist (pure) |
//! | `file`, `values` | reads and checks the TOML file; the values in it |
//! | `plan` | a declaration and a cluster's state into changes (pure) |
//! | `difference` | changes as lines for people and scripts (pure) |
//! | `excess` | the remedies for an undeclared allowance that no change deletes (pure) |
//! | `observe` | reads the cluster's state |
//! | `execute` | has the broker validate or make one change |
//! | `omissions` | the users that a file leaves out, and a file that is empty |
//! | `review` | a file's plan, validated as a whole and with the records that it puts at risk |
//! | `command`, `startup` | `loggos apply`; `loggos serve --apply` |

pub mod command;
pub mod declaration;
mod difference;
pub mod excess;
pub mod execute;
pub mod file;
pub mod observe;
mod omissions;
pub mod plan;
mod review;
pub mod startup;
mod values;
