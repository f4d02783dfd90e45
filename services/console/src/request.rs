//! A request as handlers see it: its user and its parameters.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use loggos_client::{Admin, ConsumerConfig, Isolation, SimpleConsumer};
use loggos_inspect::Inspector;
use loggos_protocol::ids::{Timestamp, TopicName};
use loggos_registry::{Session, clock};
use loggos_runtime::http::{Slot, Slots};
use loggos_runtime::instant;
use loggos_schema_registry::Rights;
use loggos_search::decoding::Decoder;

pub use crate::error::{Error, Result};
use crate::link::Link;
use crate::state::{Console, User};

/// How long a page waits for a broker, once another has responded.
const BROKER_TIMEOUT: Duration = Duration::from_millis(600);
/// How long a page waits for the coordination servers.
const TREE_TIMEOUT: Duration = Duration::from_secs(3);

/// Fails with 403 unless `is_allowed`.
pub fn require(is_allowed: bool, message: &str) -> Result<()> {
    if is_allowed { Ok(()) } else { Err(Error::new(StatusCode::FORBIDDEN, message)) }
}

pub struct Request {
    pub console: Arc<Console>,
    pub user: User,
    /// The user's ACLs, for schemas, which don't pass through a broker.
    pub rights: Arc<dyn Rights>,
    pub is_api: bool,
    /// The request's path, and the parameters of its query and its body.
    pub link: Link,
}

impl Request {
    fn is_trusted(&self) -> bool {
        self.console.is_on_loopback || self.user.name().is_some()
    }

    /// Whether the console offers changes to this user.
    pub fn may_write(&self) -> bool {
        self.console.policy.allows_changes(self.is_trusted())
    }

    /// Whether the console shows keys, values and headers to this user.
    pub fn shows_records(&self) -> bool {
        self.console.policy.records.unwrap_or(self.is_trusted())
    }

    /// Takes one of the slots for searches or tails.
    pub fn slot(&self, slots: &Slots) -> Result<Slot> {
        let busy = "too many searches or tails are running; try again when one has ended";
        slots.take(self.user.name()).ok_or_else(|| Error::new(StatusCode::TOO_MANY_REQUESTS, busy))
    }

    /// Begins an inspection as the user.
    pub async fn inspect(&self) -> Result<Inspector> {
        let cluster = self.console.shared_cluster(&self.user).map_err(Error::unavailable)?;
        Ok(Inspector::begin(&cluster, BROKER_TIMEOUT, Arc::clone(&self.console.seen)).await?)
    }

    /// An admin client as the user, with connections of its own: a slow change must not hold up pages.
    pub fn admin(&self) -> Result<Admin> {
        Ok(Admin::new(self.console.backend.connect(&self.user).map_err(Error::unavailable)?))
    }

    /// A consumer as the user, with connections of its own. All access to records begins here.
    pub fn consumer(&self) -> Result<SimpleConsumer> {
        /// The most that a live tail fetches at once.
        const FETCH_BYTES: usize = 1 << 20;
        require(
            self.shows_records(),
            "this console doesn't show or send records. On an address other than loopback, it needs a login \
             or --console-records on",
        )?;

        let cluster = self.console.backend.connect(&self.user).map_err(Error::unavailable)?;
        let isolation =
            if self.flag("committed")? { Isolation::ReadCommitted } else { Isolation::ReadUncommitted };
        let config = ConsumerConfig { isolation, max_bytes: FETCH_BYTES, ..ConsumerConfig::default() };
        Ok(SimpleConsumer::with_cluster(cluster, config))
    }

    /// Decodes records as the user, unless the parameter `raw` is on.
    pub fn decoder(&self) -> Result<Decoder> {
        if self.flag("raw")? {
            return Ok(Decoder::default());
        }
        Ok(Decoder::new(self.console.schemas.clone(), Arc::clone(&self.rights)))
    }

    /// A session with the coordination servers. It has no identity, so it sees only what the nodes' ACLs show
    /// anybody.
    pub async fn tree(&self) -> Result<Session> {
        require(
            self.shows_records(),
            "this console doesn't show the registry's data; see --console-records",
        )?;
        require(self.user.may_alter_cluster, "the registry needs the permission Alter on the cluster")?;
        let is_open = self.console.ensemble.trust.mode() != loggos_trust::Mode::Required;
        require(is_open, "the registry of a secured cluster has users of its own; use `loggos registry`")?;

        let ensemble = self.console.ensemble.connect_string.as_deref();
        let ensemble = ensemble
            .ok_or_else(|| Error::not_found("start the console with --coordinator to see the registry"))?;
        let session = tokio::time::timeout(TREE_TIMEOUT, Session::connect(ensemble, 2 * TREE_TIMEOUT)).await;
        session.ok().and_then(|session| session.ok()).ok_or_else(|| {
            Error::unavailable("the coordination servers are down or require a login; try `loggos registry`")
        })
    }

    /// A parameter as it was sent; empty if it is absent.
    pub fn text(&self, name: &str) -> &str {
        self.link.params.get(name).map_or("", String::as_str)
    }

    /// A parameter that isn't empty.
    pub fn given(&self, name: &str) -> Option<&str> {
        Some(self.text(name)).filter(|text| !text.is_empty())
    }

    pub fn required(&self, name: &str) -> Result<&str> {
        self.given(name).ok_or_else(|| Error::invalid(name, "it is missing"))
    }

    /// A number that isn't negative.
    pub fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        self.given(name).map(|text| number(name, text)).transpose()
    }

    /// A required number that isn't negative.
    pub fn required_number<T: FromStr>(&self, name: &str) -> Result<T> {
        number(name, self.required(name)?)
    }

    /// Numbers, separated by commas.
    pub fn numbers<T: FromStr>(&self, name: &str) -> Result<Vec<T>> {
        self.text(name)
            .split([',', ' '])
            .filter(|part| !part.is_empty())
            .map(|part| number(name, part))
            .collect()
    }

    /// A switch; its name alone turns it on.
    pub fn flag(&self, name: &str) -> Result<bool> {
        match self.link.params.get(name).map(|text| text.to_ascii_lowercase()).as_deref() {
            Some("" | "true" | "1" | "on" | "yes") => Ok(true),
            None | Some("false" | "0" | "off" | "no") => Ok(false),
            Some(_) => Err(Error::invalid(name, "it must be true or false")),
        }
    }

    pub fn topic(&self, name: &str) -> Result<TopicName> {
        loggos_runtime::options::topic_name(self.required(name)?.trim())
            .map_err(|why| Error::invalid(name, why))
    }

    /// A time: a date with an optional time of day, in UTC unless it has a zone, or a duration that counts
    /// back.
    pub fn time(&self, name: &str) -> Result<Option<Timestamp>> {
        let parsed = self.given(name).map(|text| instant::time(text, clock::now()));
        parsed.transpose().map_err(|why| Error::invalid(name, why))
    }

    /// The hours that charts cover.
    pub fn hours(&self) -> Result<u32> {
        Ok(self.number("hours")?.unwrap_or(1).clamp(1, 48))
    }

    /// Whether a name contains the parameter `q`, in either case.
    pub fn selects(&self, name: &str) -> bool {
        self.given("q").is_none_or(|query| name.to_lowercase().contains(&query.trim().to_lowercase()))
    }

    /// Rejects parameters other than `known`, so that a mistyped `dry_run` or filter is not ignored.
    pub fn accept_only(&self, known: &[&str]) -> Result<()> {
        match self.link.params.keys().find(|name| !known.contains(&name.as_str())) {
            Some(name) => {
                Err(Error::invalid(name, format_args!("unknown parameter; there are {}", known.join(", "))))
            }
            None => Ok(()),
        }
    }
}

/// Parses a number that isn't negative.
pub fn number<T: FromStr>(name: &str, text: &str) -> Result<T> {
    let parsed: Option<T> = if text.contains('-') { None } else { text.trim().parse().ok() };
    parsed.ok_or_else(|| {
        Error::invalid(name, format_args!("'{text}' is not a whole number from 0 up, or is too large"))
    })
}
