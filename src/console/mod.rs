//! The web console: pages under `/ui/`, and the same models as JSON under `/api/`. See docs/guides/console.md.
//!
//! Pages are rendered here and work without JavaScript. The console is a client of the cluster that acts as its user,
//! so the brokers' ACLs decide what it shows and does.
//!
//! | file | job |
//! |---|---|
//! | `embedded`, `standalone` | the console of `loggos serve`, and `loggos console` |
//! | `options`, `state`, `slots` | what it allows; its connections for each user; a user's share of searches and tails |
//! | `routes`, `request`, `link` | URLs to handlers; parameters and errors; relative links |
//! | `pages` | the handlers of GET |
//! | `actions` | the handlers of POST |
//! | `record_query` | the parameters of a record search |
//! | `layout`, `widgets`, `chart`, `assets/` | HTML, SVG, CSS and the script |

mod actions;
mod chart;
pub mod embedded;
mod layout;
mod link;
pub mod options;
mod pages;
mod record_query;
mod request;
mod routes;
mod slots;
pub mod standalone;
mod state;
mod widgets;

pub use options::Options;
