//! A change that is described before it is made. Pages always show the plan first; `/api` does with
//! `dry_run`.
//!
//! The parameter `plan` ties a run to its preview. It holds a digest of what must not have changed, a nonce
//! by which a second confirmation is recognised, and the offsets to which words such as `end` or `15m` came.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use loggos_schema_registry::Rights;

use crate::action_memory::{FinishedRun, Nonce, PlanReport, PlanTurn};
use crate::link::{Link, Params};
use crate::request::{Error, Request, Result};

/// How long a change may take.
const RUN_TIMEOUT: Duration = Duration::from_secs(60);

/// The value of `plan` with which an outdated plan is made again.
pub const OUTDATED: &str = "outdated";

/// The numbers that the preview has passed on, if there are `count`.
pub fn carried(request: &Request, count: usize) -> Option<Vec<i64>> {
    let pins: Option<Vec<i64>> =
        request.given("plan")?.split('.').skip(1).map(|pin| pin.parse().ok()).collect();
    pins.filter(|pins| pins.len() == count && pins.iter().all(|pin| *pin >= 0))
}

/// The nonce of the plan that the request names.
pub fn nonce_of(request: &Request) -> Option<Nonce> {
    let (_, nonce) = request.given("plan")?.split('.').next()?.split_once('-')?;
    Nonce::parse(nonce)
}

/// The result of the `run` that has spent the request's plan. A request for something else must not take
/// that for its own.
pub fn repeat_result(request: &Request, run: FinishedRun) -> Result<PlanStage> {
    if run.request != request_digest(request) {
        return Err(Error::conflict(
            "This plan has run already, with other parameters. Ask for a new preview.",
        ));
    }
    run.outcome.map(PlanStage::Done)
}

fn request_digest(request: &Request) -> u64 {
    let link = request.link.without("confirm").without("dry_run");
    let mut hasher = DefaultHasher::new();
    (link.path, link.params).hash(&mut hasher);
    hasher.finish()
}

/// How far a request has taken its plan.
pub enum PlanStage {
    Preview(PlanPreview),
    Done(PlanReport),
}

pub struct PlanPreview {
    pub report: PlanReport,
    pub nonce: Nonce,
    /// Why the plan can't run now, or didn't.
    pub notice: Option<String>,
    /// The parameters that a page adds to its confirmation.
    pub pinned: Params,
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
    /// Asks whether the change would be accepted. Only a preview does, since a run gets that answer anyway.
    validation: Option<BoxFuture<'static, Result<()>>>,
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
            validation: None,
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

    /// Makes the preview fail if `validation` does.
    pub fn validated_by<E: Into<Error>>(
        self,
        validation: impl Future<Output = std::result::Result<(), E>> + Send + 'static,
    ) -> Self {
        Self { validation: Some(async move { validation.await.map_err(Into::into) }.boxed()), ..self }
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

    /// The value of the parameter `plan`: a digest of what the user has seen, the nonce, and the carried
    /// numbers.
    fn name(&self, nonce: Nonce) -> String {
        let carried: String = self.carried.iter().map(|number| format!(".{number}")).collect();
        let digest = crc32fast::hash(format!("{}{carried}", self.title).as_bytes()) ^ self.pinned.0;
        format!("{digest:08x}-{nonce}{carried}")
    }

    /// Whether the request names another plan.
    pub fn is_outdated(&self, request: &Request) -> bool {
        let Some(seen) = request.given("plan") else { return false };
        nonce_of(request).is_none_or(|nonce| seen != self.name(nonce))
    }

    fn report(&self, nonce: Nonce) -> PlanReport {
        PlanReport {
            action: self.title.clone(),
            steps: self.steps.clone(),
            warning: self.warning.clone(),
            confirm: self.confirm.clone(),
            obstacle: self.obstacle.clone(),
            plan: self.name(nonce),
            done: false,
            undo: None,
            back: self.back.clone(),
        }
    }

    /// Previews the plan, or runs it. The `turn` is that of the plan that the request confirms.
    pub async fn preview_or_run(mut self, request: &Request, turn: Option<PlanTurn>) -> Result<PlanStage> {
        if request.flag("dry_run")? || (!request.is_api && request.given("plan").is_none()) {
            if let Some(validation) = self.validation.take() {
                validation.await?;
            }
            let notice = self.obstacle.clone();
            return Ok(self.preview(Nonce::random(), notice));
        }

        // After a refusal the plan keeps its nonce, so that its two previews don't make two runs.
        let nonce = nonce_of(request).unwrap_or_else(Nonce::random);
        match self.rejection(request) {
            Some(rejection) if request.is_api => return Err(Error::conflict(rejection)),
            Some(rejection) => return Ok(self.preview(nonce, Some(rejection))),
            None => {}
        }

        let report = self.report(nonce);
        let digest = request_digest(request);
        let run = self.run(request.user.name(), Arc::clone(&request.rights));
        // As a task, so that a closed tab or a second click doesn't leave the change half made, or forgotten.
        let task = tokio::spawn(async move {
            let outcome = run.await.map(|undo| PlanReport { done: true, undo, ..report });
            if let Some(turn) = turn {
                turn.finish(FinishedRun { request: digest, outcome: outcome.clone() });
            }
            outcome
        });
        task.await.map_err(Error::unavailable)?.map(PlanStage::Done)
    }

    fn preview(self, nonce: Nonce, notice: Option<String>) -> PlanStage {
        PlanStage::Preview(PlanPreview { report: self.report(nonce), nonce, notice, pinned: self.pinned.1 })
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
}
