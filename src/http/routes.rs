//! The HTTP server and its routes: `/`, `/metrics`, `/healthz`, `/readyz`, and `/status` of agents and mirrors.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::middleware::from_fn_with_state;
use axum::routing::get;
use metrics_exporter_prometheus::PrometheusHandle;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::metrics;
use super::origin_check::{self, Names};

/// Samples of histograms are put into their buckets so often, whether somebody asks for them or not.
const UPKEEP_EVERY: Duration = Duration::from_secs(5);
/// The routes that `/` lists for every process.
const PAGES: [(&str, &str); 3] = [
    ("/metrics", "numbers for Prometheus"),
    ("/healthz", "whether the process lives"),
    ("/readyz", "whether it serves its clients, and what is wrong"),
];

/// The reason why the process isn't ready; empty when it is. The roles set it, `/readyz` shows it.
#[derive(Clone)]
pub struct Readiness(Arc<Mutex<&'static str>>);

impl Readiness {
    /// From now on `/readyz` answers 200.
    pub fn set(&self) {
        self.wait("");
    }

    /// From now on `/readyz` answers 503, and says why.
    pub fn wait(&self, why: &'static str) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = why;
    }

    fn get(&self) -> &'static str {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Default for Readiness {
    fn default() -> Self {
        Self(Arc::new(Mutex::new("starting")))
    }
}

/// Sentences about what is wrong though this process serves.
type Troubles = Arc<dyn Fn() -> Vec<String> + Send + Sync>;

#[derive(Clone)]
struct Shared {
    metrics: PrometheusHandle,
    ready: Readiness,
    troubles: Troubles,
    data_dir: Option<PathBuf>,
}

impl Shared {
    fn new(data_dir: Option<PathBuf>) -> Result<Self, String> {
        let metrics = metrics::install()?;
        Ok(Self { metrics, ready: Readiness::default(), troubles: Arc::new(Vec::new), data_dir })
    }
}

/// The port of a role that takes its time to start: it answers from the beginning.
pub struct Port {
    listener: std::net::TcpListener,
    address: SocketAddr,
    shared: Shared,
    names: Arc<Names>,
    early: JoinHandle<std::io::Result<()>>,
    stop_early: oneshot::Sender<()>,
}

impl Port {
    /// Binds, and answers what can be answered yet.
    ///
    /// # Errors
    /// A sentence that names the option.
    pub async fn open(address: SocketAddr, names: Names, data_dir: PathBuf) -> Result<Self, String> {
        let failed = |error: std::io::Error| format!("--http-listen: {error}");
        let listener = bind(address).await?.into_std().map_err(failed)?;
        let shared = Shared::new(Some(data_dir))?;
        let first = TcpListener::from_std(listener.try_clone().map_err(failed)?).map_err(failed)?;
        let (stop_early, stopped) = oneshot::channel();
        let stop = async move { drop(stopped.await) };
        let early = tokio::spawn(answer(first, shared.clone(), Router::new(), &[], stop));
        let address = listener.local_addr().map_err(failed)?;
        Ok(Self { listener, address, shared, names: Arc::new(names), early, stop_early })
    }

    /// Where it listens.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// The state behind `/readyz`.
    pub fn readiness(&self) -> Readiness {
        self.shared.ready.clone()
    }

    /// After start-up: also serves `commands`, behind the origin check, until `stop` resolves.
    ///
    /// # Errors
    /// A sentence.
    pub fn serve(
        self,
        commands: Option<Router>,
        troubles: impl Fn() -> Vec<String> + Send + Sync + 'static,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> Result<JoinHandle<std::io::Result<()>>, String> {
        const COMMANDS: &[(&str, &str)] = &[(
            "/commands/status",
            "the coordination server and its cell; also leader, configuration, monitor",
        )];
        let listener =
            TcpListener::from_std(self.listener).map_err(|error| format!("--http-listen: {error}"))?;
        let pages = if commands.is_some() { COMMANDS } else { &[] };
        let guarded = commands.unwrap_or_default().layer(from_fn_with_state(self.names, origin_check::guard));
        let shared = Shared { troubles: Arc::new(troubles), ..self.shared };
        let served = tokio::spawn(answer(listener, shared, guarded, pages, stop));
        // Both accept for a moment; clients of the first still get their answers.
        let _ = self.stop_early.send(());
        drop(self.early);
        Ok(served)
    }
}

/// Serves on `listener` until `stop` resolves. `more` holds routes of the roles that run, which `pages` explains.
async fn answer(
    listener: TcpListener,
    shared: Shared,
    more: Router,
    pages: &'static [(&'static str, &'static str)],
    stop: impl Future<Output = ()> + Send + 'static,
) -> std::io::Result<()> {
    let metrics = shared.metrics.clone();
    let app = Router::new()
        .route("/", get(move || async move { index(pages) }))
        .route("/metrics", get(render_metrics))
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(show_readiness))
        .with_state(shared)
        .merge(more)
        .fallback(|| async {
            (StatusCode::NOT_FOUND, "there is no such page; / names those that there are\n")
        });
    let upkeep = async {
        loop {
            tokio::time::sleep(UPKEEP_EVERY).await;
            metrics.run_upkeep();
        }
    };
    tokio::select! {
        served = axum::serve(listener, app).with_graceful_shutdown(stop).into_future() => served,
        () = upkeep => Ok(()),
    }
}

/// Serves on `listener` until `stopped` says so, with what `status` gives at `/status`.
///
/// # Errors
/// A sentence.
pub fn serve_status(
    listener: TcpListener,
    status: impl Fn() -> serde_json::Value + Clone + Send + Sync + 'static,
    mut stopped: watch::Receiver<bool>,
) -> Result<JoinHandle<std::io::Result<()>>, String> {
    let shared = Shared::new(None)?;
    shared.ready.set();
    let routes = Router::new().route("/status", get(move || async move { axum::Json(status()) }));
    let stop = async move {
        // A sender that is gone is an end too.
        let _ = stopped.wait_for(|stop| *stop).await;
    };
    Ok(tokio::spawn(answer(listener, shared, routes, &[("/status", "how far it is, as JSON")], stop)))
}

/// Binds the HTTP port; the error is a sentence that names the option.
pub async fn bind(address: SocketAddr) -> Result<TcpListener, String> {
    TcpListener::bind(address).await.map_err(|error| match error.kind() {
        std::io::ErrorKind::AddrInUse => {
            format!("--http-listen: {address} is in use by another process; choose another port, or 0 for a free one")
        }
        _ => format!("--http-listen: can't listen on {address}: {error}"),
    })
}

fn index(pages: &[(&str, &str)]) -> String {
    let lines = PAGES.iter().chain(pages).map(|(path, meaning)| format!("{path:<20}{meaning}\n"));
    format!("Loggos {}\n\n{}", env!("CARGO_PKG_VERSION"), lines.collect::<String>())
}

async fn render_metrics(State(shared): State<Shared>) -> ([(&'static str, &'static str); 1], String) {
    let text = metrics::render(&shared.metrics, shared.data_dir.as_deref());
    ([("content-type", "text/plain; version=0.0.4; charset=utf-8")], text)
}

async fn show_readiness(State(shared): State<Shared>) -> (StatusCode, String) {
    match shared.ready.get() {
        // Problems elsewhere are no reason to send clients away from here.
        "" => {
            let troubles = (shared.troubles)().into_iter().map(|trouble| trouble + "\n");
            (StatusCode::OK, format!("ready\n{}", troubles.collect::<String>()))
        }
        why => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}\n")),
    }
}
