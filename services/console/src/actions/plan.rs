//! A change that is described before it is made. Pages always show the plan first; `/api` does with
//! `dry_run`.
//!
//! The parameter `plan` ties a run to its preview. It holds a digest of what must not have changed, and the
//! offsets to which words such as `end` or `15m` came then.

use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use futures::FutureExt;
use futures::future::BoxFuture;
use loggos_schema_registry::Rights;
use maud::{Html, html};
use serde_json::json;

use crate::link::{Link, Params};
use crate::request::{Error, Request, Result};
use crate::{layout, widgets};

/// How long a change may take.
const RUN_TIMEOUT: Duration = Duration::from_secs(60);
/// The steps that a page lists.
const STEPS_MAX: usize = 200;

/// The value of `plan` with which an outdated plan is made again.
pub const OUTDATED: &str = "outdated";

/// The numbers that the preview has passed on, if there are `count`.
pub fn carried(request: &Request, count: usize) -> Option<Vec<i64>> {
    let pins: Option<Vec<i64>> =
        request.given("plan")?.split('.').skip(1).map(|pin| pin.parse().ok()).collect();
    pins.filter(|pins| pins.len() == count && pins.iter().all(|pin| *pin >= 0))
}

pub struct Plan {
    /// In the imperative. It names everything that must not change between preview and run.
    title: String,
    steps: Vec<String>,
    warning: Option<String>,
    /// Offsets that the preview passes on to the run.
    carried: Vec<i64>,
    /// What the user must type, if the change destroys data.
    confirm: Option<String>,
    /// What must change before it can run.
    obstacle: Option<String>,
    /// A digest of what else must not change, and the parameters that a page adds to keep it so.
    pinned: (u32, Params),
    /// Whether the console records the run in the audit log.
    is_audited_here: bool,
    /// The page that shows the result.
    back: Link,
    /// Makes the change, and says how to undo it, if that is possible.
    run: BoxFuture<'static, Result<Option<String>>>,
}

impl Plan {
    /// A plan whose `run` is awaited only after confirmation.
    pub fn new(title: String, back: Link, run: impl Future<Output = Result<()>> + Send + 'static) -> Self {
        Self::with_undo(title, back, run.map(|outcome| outcome.map(|()| None)))
    }

    /// As [`Plan::new`], for a `run` that may say how to undo it.
    pub fn with_undo(
        title: String,
        back: Link,
        run: impl Future<Output = Result<Option<String>>> + Send + 'static,
    ) -> Self {
        Self {
            title,
            steps: Vec::new(),
            warning: None,
            carried: Vec::new(),
            confirm: None,
            obstacle: None,
            pinned: Default::default(),
            is_audited_here: false,
            back,
            run: run.boxed(),
        }
    }

    pub fn steps(self, steps: Vec<String>) -> Self {
        Self { steps, ..self }
    }

    pub fn warning(self, warning: impl Into<String>) -> Self {
        Self { warning: Some(warning.into()), ..self }
    }

    /// Makes the run fail if `state` differs from the preview's.
    pub fn covering(mut self, state: String) -> Self {
        self.pinned.0 ^= crc32fast::hash(state.as_bytes());
        self
    }

    /// Passes numbers to the run, which gets them from [`carried`].
    pub fn carrying(self, carried: Vec<i64>) -> Self {
        Self { carried, ..self }
    }

    pub fn confirmed_by(self, name: &str) -> Self {
        Self { confirm: Some(name.to_owned()), ..self }
    }

    pub fn obstacle(self, obstacle: Option<String>) -> Self {
        Self { obstacle, ..self }
    }

    pub fn pinned(self, digest: u32, params: Params) -> Self {
        Self { pinned: (digest, params), ..self }
    }

    /// Records the run in the audit log, for a change that sends no request which a broker audits.
    pub fn audited_here(self) -> Self {
        Self { is_audited_here: true, ..self }
    }

    /// Identifies the plan that a user has seen.
    fn digest(&self) -> String {
        let carried: String = self.carried.iter().map(|number| format!(".{number}")).collect();
        let digest = crc32fast::hash(format!("{}{carried}", self.title).as_bytes()) ^ self.pinned.0;
        format!("{digest:08x}{carried}")
    }

    /// Whether the request names another plan.
    pub fn is_outdated(&self, request: &Request) -> bool {
        request.given("plan").is_some_and(|seen| seen != self.digest())
    }

    pub async fn respond(self, request: &Request) -> Result<Response> {
        let is_dry = request.flag("dry_run")? || (!request.is_api && request.given("plan").is_none());
        let rejection = if is_dry { None } else { self.rejection(request) };
        if !request.is_api && (is_dry || rejection.is_some()) {
            return Ok(layout::page(
                request,
                &self.title,
                self.preview(request, rejection.or(self.obstacle.clone())),
            ));
        }
        if let Some(rejection) = rejection {
            return Err(Error::conflict(rejection));
        }

        let mut model = json!({
            "action": self.title, "steps": self.steps, "warning": self.warning, "confirm": self.confirm,
            "obstacle": self.obstacle, "plan": self.digest(), "done": !is_dry,
        });
        let description = self.description();
        let back = self.back.clone();

        let mut undo = None;
        if !is_dry {
            // As a task, so that a closed tab doesn't leave the change half made.
            let run = self.run(request.user.name(), Arc::clone(&request.rights));
            undo = tokio::spawn(run).await.map_err(Error::unavailable)??;
        }
        if let Some(undo) = &undo {
            model["undo"] = json!(undo);
        }

        let done = html! {
            h1.fine { "Done" }
            .card { (description) @if let Some(undo) = &undo { p { (undo) } } }
            p { a.button.primary href=(back) autofocus { "Continue" } }
        };

        Ok(if request.is_api {
            layout::api(request, model, &[])
        } else {
            layout::page(request, "Done", done)
        })
    }

    fn rejection(&self, request: &Request) -> Option<String> {
        if self.is_outdated(request) {
            return Some("The plan has changed since its preview. Check it again.".to_owned());
        }

        let unconfirmed = self.confirm.as_ref().filter(|name| request.text("confirm") != *name);
        self.obstacle
            .clone()
            .or(unconfirmed.map(|name| format!("This destroys data: \"confirm\" must be {name}")))
    }

    async fn run(self, user: Option<String>, rights: Arc<dyn Rights>) -> Result<Option<String>> {
        let late =
            || Error::unavailable("the change hasn't ended within a minute; check whether it was made");
        let outcome = tokio::time::timeout(RUN_TIMEOUT, self.run).await.unwrap_or_else(|_| Err(late()));

        let error = outcome.as_ref().err().map(|error| error.message.as_str());
        tracing::info!(target: "audit", reserved = tracing::field::Empty, user, action = self.title, steps = ?self.steps, error, "console action");
        if self.is_audited_here {
            rights.audit(&format!("console: {}", self.title), error);
        }
        outcome
    }

    fn description(&self) -> Html {
        html! {
            p { b { (self.title) } }
            ul {
                @for step in self.steps.iter().take(STEPS_MAX) { li { (step) } }
                @if self.steps.len() > STEPS_MAX { li { "and " (self.steps.len() - STEPS_MAX) " more" } }
            }
        }
    }

    fn preview(&self, request: &Request, notice: Option<String>) -> Html {
        let fields = html! {
            @if let Some(name) = &self.confirm {
                (widgets::field(&format!("Type {name} to confirm"), "confirm", "", ""))
            }
            button.primary.danger[self.confirm.is_some()] { "Confirm" }
            button.scripted #back type="button" { "Cancel" }
        };

        let mut action = request.link.without("dry_run").without("confirm").with("plan", self.digest());
        action.params.extend(self.pinned.1.clone());
        html! {
            h1 { "Preview " small { "nothing has been changed yet" } }
            @if let Some(notice) = notice { p.notice role="alert" { (notice) } }
            .card {
                (self.description())
                @if let Some(warning) = &self.warning { p { (warning) } }
                (widgets::form(request, &action, fields))
            }
        }
    }
}
