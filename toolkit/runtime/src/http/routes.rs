//! The HTTP server and its routes: `/`, `/metrics`, `/healthz`, `/readyz`, and `/status` of agents and
//! mirrors.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Extension, Router};
use loggos_boxed::boxed;
use metrics_exporter_prometheus::PrometheusHandle;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};
use tower_service::Service as _;

use super::cluster_id::{self, CLUSTER_ID_PATH, ClusterIdSource};
use super::error::HttpError;
use super::guard::{self, Guard, Peer};
use super::listener::Listener;
use super::metrics;
use super::origin_check::{self, Names};
use super::parameters::Parameters;

/// The routes that `/` lists for every process.
const PAGES: [(&str, &str); 5] = [
    ("/metrics", "numbers for Prometheus"),
    ("/healthz", "whether the process is alive"),
    ("/readyz", "whether it serves its clients, and what is wrong"),
    ("/readyz/in-sync", "whether it has also caught up, so that a rolling restart may go on"),
    ("/readyz/can-stop", "whether the quorum and all partitions can spare it now"),
];

/// How a refusal of `/readyz/can-stop?accept-outage=true` begins, unless the server ignores that parameter.
pub const CANNOT_STOP_YET: &str = "can't stop yet";

/// A reason for a 503 from `/readyz`.
pub struct NotReady {
    /// Shown to every caller.
    pub reason: String,
    /// Shown only to callers that may describe the cluster.
    pub details: String,
}

impl NotReady {
    /// A reason without details.
    pub fn because(reason: &str) -> Self {
        Self { reason: reason.to_owned(), details: String::new() }
    }

    fn text(&self, shows_details: bool) -> String {
        let Self { reason, details } = self;
        if shows_details && !details.is_empty() { format!("{reason}: {details}") } else { reason.clone() }
    }
}

/// Something that would stop with this server.
pub struct StopObstacle {
    pub why: NotReady,
    /// Whether waiting can't mend it.
    pub is_lasting: bool,
}

/// The response of `/readyz/can-stop`. With `accepts_outage`, only what waiting can mend refuses the stop.
fn stop_verdict(
    obstacles: &[StopObstacle],
    accepts_outage: bool,
    shows_details: bool,
) -> (StatusCode, String) {
    let reasons = |is_lasting: bool| -> Vec<String> {
        let of_kind = obstacles.iter().filter(|obstacle| obstacle.is_lasting == is_lasting);
        of_kind.map(|obstacle| obstacle.why.text(shows_details)).collect()
    };
    let mut refusals = reasons(false);
    let lasting = reasons(true);

    if !accepts_outage && !lasting.is_empty() {
        refusals
            .push(format!("waiting can't mend this, but --accept-outage accepts it: {}", lasting.join("; ")));
    }
    if refusals.is_empty() {
        let accepted: String = lasting.iter().map(|reason| format!("accepted: {reason}\n")).collect();
        return (StatusCode::OK, format!("can stop\n{accepted}"));
    }

    let verdict = if accepts_outage { CANNOT_STOP_YET } else { "can't stop" };
    (StatusCode::SERVICE_UNAVAILABLE, format!("{verdict}: {}\n", refusals.join("; ")))
}

type Condition = Box<dyn Fn() -> Option<NotReady> + Send + Sync>;
/// Finds all that would stop with this server.
type StopCheck = Box<dyn Fn() -> Pin<Box<dyn Future<Output = Vec<StopObstacle>> + Send>> + Send + Sync>;

/// Whether the process is ready. The roles set it, `/readyz` shows it.
#[derive(Clone)]
pub struct Readiness {
    /// Empty when there is nothing to wait for.
    why: Arc<Mutex<String>>,
    condition: Slot<Condition>,
    behind: Arc<Mutex<Option<NotReady>>>,
    /// Requests take turns, because they need no login and the check connects to other servers.
    stop_check: Slot<tokio::sync::Mutex<StopCheck>>,
}

impl Readiness {
    /// Makes `/readyz` respond with 503 and `why`. An empty `why` means ready.
    pub fn wait(&self, why: &str) {
        if *self.why.lock() == why {
            return;
        }
        why.clone_into(&mut self.why.lock());

        let state = if why.is_empty() { "READY=1\nSTATUS=ready".to_owned() } else { format!("STATUS={why}") };
        crate::systemd::notify(&state);
    }

    /// Has each request check `condition` too, which then counts even while no task of the roles can run.
    pub fn depend_on(&self, condition: Condition) {
        self.condition.set(condition);
    }

    /// Sets what `/readyz/in-sync` waits for besides all that `/readyz` does.
    pub fn set_behind(&self, behind: Option<NotReady>) {
        *self.behind.lock() = behind;
    }

    /// Sets the check of `/readyz/can-stop`.
    pub fn set_stop_check(&self, check: StopCheck) {
        self.stop_check.set(tokio::sync::Mutex::new(check));
    }

    /// Drops the check of `/readyz/can-stop`, and whatever it holds.
    pub fn clear_stop_check(&self) {
        self.stop_check.0.lock().take();
    }

    fn get(&self) -> String {
        self.why.lock().clone()
    }
}

impl Default for Readiness {
    fn default() -> Self {
        Self {
            why: Arc::new(Mutex::new("starting".to_owned())),
            condition: Slot::default(),
            behind: Arc::default(),
            stop_check: Slot::default(),
        }
    }
}

/// Something that a role provides when it has started, and replaces when it starts again.
struct Slot<T>(Arc<Mutex<Option<Arc<T>>>>);

impl<T> Slot<T> {
    fn get(&self) -> Option<Arc<T>> {
        self.0.lock().clone()
    }

    fn set(&self, value: T) {
        *self.0.lock() = Some(Arc::new(value));
    }
}

impl<T> Clone for Slot<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Default for Slot<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

/// The part of the port that a role adds when it has started.
struct Role {
    routes: Router,
    /// The paths of `routes` with their meanings, as `/` lists them.
    pages: &'static [(&'static str, &'static str)],
    /// Messages about problems that do not affect readiness.
    troubles: fn() -> Vec<String>,
}

/// The routes of a console.
pub struct ConsoleRoutes {
    /// `/ui/` and `/api/`, unless they are turned off.
    pub pages: Option<Router>,
    /// `/metrics/kafka`.
    pub exporter: Router,
}

/// Renders metrics that the recorder doesn't hold.
type MetricsText = Box<dyn Fn() -> String + Send + Sync>;

#[derive(Clone)]
struct Shared {
    metrics: PrometheusHandle,
    ready: Readiness,
    guard: Arc<dyn Guard>,
    role: Slot<Role>,
    console: Slot<ConsoleRoutes>,
    /// The routes for applications: schemas and records.
    api: Slot<Router>,
    more_metrics: Slot<MetricsText>,
    cluster_id: Slot<ClusterIdSource>,
    /// Where the role's routes run.
    runtime: Handle,
    data_dir: Option<PathBuf>,
}

impl Shared {
    fn new(data_dir: Option<PathBuf>) -> Result<Self, HttpError> {
        Ok(Self {
            metrics: metrics::install()?,
            ready: Readiness::default(),
            guard: guard::unauthenticated(),
            role: Slot::default(),
            console: Slot::default(),
            api: Slot::default(),
            more_metrics: Slot::default(),
            cluster_id: Slot::default(),
            runtime: Handle::current(),
            data_dir,
        })
    }

    fn add_console(&self, routes: ConsoleRoutes, names: Arc<Names>) {
        // Prometheus scrapes under any name, so only the pages are behind the origin check.
        let pages =
            routes.pages.map(|pages| pages.route_layer(from_fn_with_state(names, origin_check::guard)));
        self.console.set(ConsoleRoutes { pages, exporter: routes.exporter });
    }

    fn start(&self, mut role: Role) {
        if let Some(ConsoleRoutes { pages, exporter }) = self.console.get().as_deref() {
            role.routes = role.routes.merge(exporter.clone()).merge(pages.clone().unwrap_or_default());
        }
        if let Some(api) = self.api.get() {
            role.routes = role.routes.merge(Router::clone(&api));
        }

        // Without `with_state`, each request would build its route again.
        role.routes = role.routes.fallback(not_found).with_state(());

        log_routes(&role.routes);
        self.role.set(role);
        self.ready.wait("");
    }
}

/// A server's HTTP port, which responds while the server starts. It has its own thread, so that probes and
/// metrics are served while a disk blocks the network threads.
pub struct Port {
    address: SocketAddr,
    shared: Shared,
    names: Arc<Names>,
    /// Dropped by the thread at its end.
    ended: oneshot::Receiver<()>,
    stop: oneshot::Sender<()>,
}

impl Port {
    pub fn open(
        listener: TcpListener,
        names: Names,
        data_dir: PathBuf,
        guard: Arc<dyn Guard>,
    ) -> Result<Self, HttpError> {
        let address = listener.local_addr().map_err(HttpError::Start)?;
        let shared = Shared { guard, ..Shared::new(Some(data_dir))? };
        let (stop, stopped) = oneshot::channel();
        let (end, ended) = oneshot::channel();

        let thread_shared = shared.clone();
        let start = || {
            let listener = listener.into_std()?;
            let serve = move || {
                let _end: oneshot::Sender<()> = end;
                Builder::new_current_thread().enable_all().build()?.block_on(async {
                    serve_until(TcpListener::from_std(listener)?, thread_shared, async {
                        drop(stopped.await)
                    })
                    .await
                })
            };
            std::thread::Builder::new().name("http".to_owned()).spawn(move || {
                if let Err(error) = serve() {
                    tracing::error!(%error, "the HTTP port has failed");
                }
            })
        };
        start().map_err(HttpError::Start)?;

        Ok(Self { address, shared, names: Arc::new(names), ended, stop })
    }

    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// The state behind `/readyz`.
    pub fn readiness(&self) -> Readiness {
        self.shared.ready.clone()
    }

    /// Serves a console from [`start`](Self::start) on.
    pub fn add_console(&self, routes: ConsoleRoutes) {
        self.shared.add_console(routes, Arc::clone(&self.names));
    }

    /// Serves the routes for applications from [`start`](Self::start) on, behind the origin check.
    pub fn add_api(&self, routes: Router) {
        let guard = from_fn_with_state(Arc::clone(&self.names), origin_check::guard);
        self.shared.api.set(routes.route_layer(guard).with_state(()));
    }

    /// Serves only the routes for applications and the probes on a second listener, until the runtime ends.
    pub fn serve_api(&self, listener: TcpListener) {
        let guard = Arc::clone(&self.shared.guard);
        let listener = Listener::new(listener, Arc::clone(&guard)).for_applications();
        let app = Router::new()
            .route("/healthz", get(|| async { "ok\n" }))
            .route("/readyz", get(show_readiness))
            // The liveness route of Confluent's schema registry and REST proxy.
            .route("/", get(|| async { axum::Json(serde_json::json!({})) }))
            .route(CLUSTER_ID_PATH, get(show_cluster_id))
            .fallback(route_of_api)
            .layer(from_fn_with_state(guard, check))
            .layer(Extension(OnApiPort))
            .with_state(self.shared.clone())
            .into_make_service_with_connect_info::<Peer>();

        crate::essential::spawn("api-listener", axum::serve(listener, app).into_future());
    }

    /// Sets where `/v1/metadata/id` gets the cluster id.
    pub fn set_cluster_id(&self, source: ClusterIdSource) {
        self.shared.cluster_id.set(source);
    }

    /// Appends `render`'s text to `/metrics`.
    pub fn add_metrics(&self, render: MetricsText) {
        self.shared.more_metrics.set(render);
    }

    /// After start-up: the process is ready, and `commands` are served behind the origin check.
    pub fn start(&self, commands: Option<Router>, troubles: fn() -> Vec<String>) {
        const COMMANDS: &[(&str, &str)] = &[(
            "/commands/status",
            "the coordination server and its peers; also leader, configuration, monitor",
        )];
        let pages = if commands.is_some() { COMMANDS } else { &[] };
        let guard = from_fn_with_state(Arc::clone(&self.names), origin_check::guard);
        self.shared.start(Role { routes: commands.unwrap_or_default().layer(guard), pages, troubles });
    }

    /// Finishes the responses in progress.
    #[boxed]
    pub async fn close(self) {
        drop(self.stop);
        let _ = self.ended.await;
    }
}

/// The test of a read-only port takes the routes from this line, so that it misses none.
fn log_routes(routes: &Router) {
    tracing::debug!(?routes, "the HTTP port serves these routes");
}

/// Serves on `listener` until `stop` resolves.
async fn serve_until(
    listener: TcpListener,
    shared: Shared,
    stop: impl Future<Output = ()> + Send + 'static,
) -> std::io::Result<()> {
    let listener = Listener::new(listener, Arc::clone(&shared.guard));
    let app = Router::new()
        .route("/", get(index))
        .route("/metrics", get(render_metrics))
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(show_readiness))
        .route("/readyz/in-sync", get(show_sync))
        .route("/readyz/can-stop", get(show_can_stop))
        .route(CLUSTER_ID_PATH, get(show_cluster_id))
        .fallback(route_of_role)
        .layer(from_fn_with_state(Arc::clone(&shared.guard), check))
        .with_state(shared);
    log_routes(&app);
    let app = app.into_make_service_with_connect_info::<Peer>();

    axum::serve(listener, app).with_graceful_shutdown(stop).await
}

/// Serves on `listener` until `stopped` is set, with the result of `status` at `/status`.
pub fn serve_status(
    listener: TcpListener,
    status: impl Fn() -> serde_json::Value + Clone + Send + Sync + 'static,
    mut stopped: watch::Receiver<bool>,
) -> Result<JoinHandle<std::io::Result<()>>, HttpError> {
    let shared = Shared::new(None)?;
    let routes = Router::new().route("/status", get(move || async move { axum::Json(status()) }));
    shared.start(Role { routes, pages: &[("/status", "how far it is, as JSON")], troubles: Vec::new });

    let stop = async move {
        // A dropped sender also means stop.
        let _ = stopped.wait_for(|stop| *stop).await;
    };
    Ok(tokio::spawn(serve_until(listener, shared, stop)))
}

/// Serves a console that has no server beside it.
#[boxed]
pub async fn serve_console(
    listener: TcpListener,
    routes: ConsoleRoutes,
    names: Names,
) -> Result<(), HttpError> {
    let shared = Shared::new(None)?;
    shared.add_console(routes, Arc::new(names));
    shared.start(Role { routes: Router::new(), pages: &[], troubles: Vec::new });
    serve_until(listener, shared, std::future::pending()).await.map_err(HttpError::Serve)
}

#[boxed]
pub async fn bind(address: SocketAddr) -> Result<TcpListener, HttpError> {
    let failed = |error: std::io::Error| match error.kind() {
        std::io::ErrorKind::AddrInUse => HttpError::InUse(address),
        _ => HttpError::Bind(address, error),
    };
    loggos_platform::socket::check_not_listening(address).map_err(failed)?;
    TcpListener::bind(address).await.map_err(failed)
}

async fn check(
    State(guard): State<Arc<dyn Guard>>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    request: Request,
    next: Next,
) -> Response {
    guard.check(peer, request, next).await
}

async fn route_of_role(State(shared): State<Shared>, request: Request) -> Response {
    let Some(role) = shared.role.get() else { return not_ready(&shared.ready.get()).into_response() };

    // The set cancels the request when its client leaves.
    let mut task = JoinSet::new();
    task.spawn_on(role.routes.clone().call(request), &shared.runtime);
    match task.join_next().await {
        Some(Ok(response)) => response.into_response(),
        _ => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

/// The extension of a request that came through `--api-listen`.
#[derive(Clone, Copy)]
pub struct OnApiPort;

async fn route_of_api(State(shared): State<Shared>, request: Request) -> Response {
    let Some(api) = shared.api.get() else { return not_ready(&shared.ready.get()).into_response() };
    let responding = Router::clone(&api).call(request);
    responding.await.into_response()
}

fn not_ready(why: &str) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}\n"))
}

fn is_browser(headers: &HeaderMap) -> bool {
    let accepted = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    accepted.is_some_and(|types| types.contains("text/html"))
}

async fn not_found(uri: Uri, headers: HeaderMap) -> Response {
    const MESSAGE: &str = "There is no page at this address.";
    let vary = [(header::VARY, "Accept")];
    if !is_browser(&headers) {
        return (StatusCode::NOT_FOUND, vary, format!("{MESSAGE} The path / lists all pages.\n"))
            .into_response();
    }

    // The link is relative, because a proxy may serve this port under a prefix.
    let start = "../".repeat(uri.path().matches('/').count().saturating_sub(1));
    let page = format!(
        "<!DOCTYPE html><html lang=\"en\"><title>Not Found · Loggos</title><h1>Not Found</h1>\
         <p>{MESSAGE} <a href=\"./{start}\">Go to the start page</a>.</p></html>"
    );
    (StatusCode::NOT_FOUND, vary, Html(page)).into_response()
}

/// Sends browsers to the console, and lists the routes for other clients.
async fn index(State(shared): State<Shared>, headers: HeaderMap) -> Response {
    let vary = [(header::VARY, "Accept")];
    let mut pages = [&PAGES[..], shared.role.get().map_or(&[][..], |role| role.pages)].concat();
    if shared.console.get().is_some() {
        pages.push(("/metrics/kafka", "the cluster's numbers under kafka_exporter's names"));
    }
    if shared.api.get().is_some() {
        pages.extend([("/subjects", "the schema registry"), ("/topics", "records over HTTP")]);
    }

    if shared.console.get().is_some_and(|console| console.pages.is_some()) {
        if is_browser(&headers) {
            return (vary, Redirect::temporary("ui/")).into_response();
        }
        pages.extend([
            ("/ui/", "the console"),
            ("/api/now", "its pages as JSON; also topics, groups, brokers"),
        ]);
    }

    let lines: String = pages.iter().map(|(path, meaning)| format!("{path:<20}{meaning}\n")).collect();
    (vary, format!("Loggos {}\n\n{lines}", env!("CARGO_PKG_VERSION"))).into_response()
}

async fn render_metrics(State(shared): State<Shared>) -> Response {
    // It queries the free disk space, which a probe must not wait for.
    let rendered = tokio::task::spawn_blocking(move || {
        let mut text = metrics::render(&shared.metrics, shared.data_dir.as_deref());
        text.extend(shared.more_metrics.get().map(|render| render()));
        ([("content-type", "text/plain; version=0.0.4; charset=utf-8")], text)
    });
    rendered.await.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR).into_response()
}

async fn show_cluster_id(State(shared): State<Shared>) -> Response {
    match shared.cluster_id.get() {
        Some(source) => cluster_id::response(source().await.as_deref()),
        None if shared.role.get().is_none() => not_ready(&shared.ready.get()).into_response(),
        None => cluster_id::response(None),
    }
}

async fn show_sync(State(shared): State<Shared>, request: Request) -> (StatusCode, String) {
    let shows_details = shared.guard.shows_details(request.extensions());
    let behind = shared.ready.behind.lock().as_ref().map(|behind| behind.text(shows_details));
    match (show_readiness(State(shared), request).await, behind) {
        ((StatusCode::OK, _), Some(why)) => not_ready(&why),
        (response, _) => response,
    }
}

async fn show_can_stop(State(shared): State<Shared>, request: Request) -> (StatusCode, String) {
    let shows_details = shared.guard.shows_details(request.extensions());
    let parameters = Parameters::parse(request.uri().query().unwrap_or_default());
    let accepts_outage = parameters.text("accept-outage") == "true";

    let unknown = |reason: &str| vec![StopObstacle { why: NotReady::because(reason), is_lasting: false }];
    let obstacles = match (shared.ready.get().as_str(), shared.ready.stop_check.get()) {
        ("", Some(check)) => {
            let turn = check.lock().await;
            turn().await
        }
        ("", None) => unknown("the effect is unknown while no server runs in this process"),
        // Its view of the cluster may be outdated.
        (why, _) => unknown(&format!("the effect is unknown while the server is not ready: {why}")),
    };
    stop_verdict(&obstacles, accepts_outage, shows_details)
}

async fn show_readiness(State(shared): State<Shared>, request: Request) -> (StatusCode, String) {
    let shows_details = shared.guard.shows_details(request.extensions());
    let unmet = shared.ready.condition.get().and_then(|condition| condition());
    let unmet = unmet.map(|unmet| unmet.text(shows_details));
    let awaited = Some(shared.ready.get()).filter(|why| !why.is_empty());
    let reasons: Vec<&str> = unmet.as_deref().into_iter().chain(awaited.as_deref()).collect();
    if !reasons.is_empty() {
        return not_ready(&reasons.join("; "));
    }

    // Problems elsewhere are no reason to send clients away from here.
    let troubles = match shared.role.get() {
        Some(role) if shows_details => (role.troubles)(),
        _ => Vec::new(),
    };
    let lines: String = troubles.into_iter().map(|trouble| trouble + "\n").collect();
    (StatusCode::OK, format!("ready\n{lines}"))
}
