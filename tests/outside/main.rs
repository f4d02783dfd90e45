//! Builds two programs outside the workspace and runs them against a server. `readme` is the first program of
//! the client's README. `released-docs` has the examples and the user docs' Rust of the last release; if that
//! fails to build or run, repair the client and not those copies.
//!
//! Both take the client by a git URL. At the full size `released-docs` takes it by path, which compiles the
//! client a second time.
//!
//! The build is offline and uses the workspace's lock file and target directory, so only our own crates are
//! compiled.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use loggos_seeds::sized;
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const SCRATCH: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/outside");
/// Long enough to compile all dependencies, if the target directory lacks them.
const BUILD_DEADLINE: Duration = Duration::from_secs(1800);
const RUN_DEADLINE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(20);
/// With a fixed date the same sources give the same commit, which Cargo does not build again.
const COMMIT_DATE: &str = "2020-01-01T00:00:00Z";
/// The optional dependencies that the default features turn on.
const CLOUD: [&str; 3] = ["object_store", "reqwest", "url"];

async fn output(command: &mut Command, deadline: Duration) -> String {
    let output = timeout(deadline, command.kill_on_drop(true).output()).await;
    let output = output.unwrap_or_else(|_| panic!("{command:?} did not end")).expect("the program starts");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

async fn cargo(dir: &Path, arguments: &str) -> String {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().expect("the target directory");
    let mut command = Command::new(env!("CARGO"));
    output(
        command.args(arguments.split(' ')).current_dir(dir).env("CARGO_TARGET_DIR", target),
        BUILD_DEADLINE,
    )
    .await
}

async fn git(repository: &Path, work_tree: &Path, arguments: &str) {
    let mut command = Command::new("git");
    command.env_clear().env("PATH", std::env::var_os("PATH").expect("a PATH"));
    command.env("GIT_DIR", repository.join(".git")).env("GIT_WORK_TREE", work_tree).current_dir(work_tree);
    command.env("GIT_AUTHOR_DATE", COMMIT_DATE).env("GIT_COMMITTER_DATE", COMMIT_DATE);
    command.args(["-c", "user.name=test", "-c", "user.email=test@loggos.invalid"]);
    output(command.args(arguments.split(' ')), RUN_DEADLINE).await;
}

/// Writes a package that is named after its directory.
fn package(dir: &Path, mut manifest: Value, file: &str, source: &str) {
    let name = dir.file_name().and_then(|name| name.to_str());
    manifest["package"] = json!({ "name": name, "edition": "2024" });
    fs::create_dir_all(dir.join("src")).expect("a directory");
    fs::write(dir.join("Cargo.toml"), toml::to_string(&manifest).expect("TOML")).expect("a manifest");
    fs::write(dir.join("src").join(file), source).expect("a source file");
}

/// Commits the client's present sources to a new repository, and returns its URL.
async fn publish() -> String {
    let (repository, fetcher) = (Path::new(SCRATCH).join("repository"), Path::new(SCRATCH).join("fetcher"));
    package(&repository.join("empty"), json!({ "workspace": {} }), "lib.rs", "");
    git(&repository, &repository, "init").await;
    git(&repository, &repository, "add empty").await;
    git(&repository, Path::new(ROOT), "add Cargo.toml src/main.rs libs protocol client").await;
    git(&repository, &repository, "commit -m sources").await;
    // Offline, Cargo refuses even a local clone. Fetching a package without dependencies clones it and needs
    // no network.
    let url = format!("file://{}", repository.display());
    package(&fetcher, json!({ "workspace": {}, "dependencies": { "empty": { "git": url } } }), "lib.rs", "");
    cargo(&fetcher, "fetch --config net.offline=false").await;
    url
}

/// The workspace's third-party dependencies. A package that lists them makes Cargo select the features that
/// are built already; it is never compiled itself.
async fn workspace_dependencies() -> BTreeMap<String, Value> {
    let metadata = cargo(Path::new(ROOT), "metadata --offline --no-deps --format-version 1").await;
    let metadata: Value = serde_json::from_str(&metadata).expect("JSON");
    let list = |value: &Value| value.as_array().expect("a list").clone();
    let mut all = BTreeMap::new();
    let mut packages = list(&metadata["packages"]);
    // It only repeats features, and those of its build dependencies must not reach the other libraries.
    packages.retain(|package| package["name"] != "loggos-shared-build");
    for one in packages.iter().flat_map(|package| list(&package["dependencies"])) {
        let is_built = one["optional"] == false || CLOUD.iter().any(|name| one["name"] == *name);
        if one["path"].is_null() && is_built {
            let defaults = &one["uses_default_features"];
            let new = json!({ "package": one["name"], "version": one["req"], "default-features": defaults, "features": [] });
            let name = one["rename"].as_str().or(one["name"].as_str()).expect("a name");
            let entry = all.entry(name.to_owned()).or_insert(new);
            entry["features"].as_array_mut().expect("a list").extend(list(&one["features"]));
        }
    }
    all
}

/// The first program of the released README, with all of the release's programs as its modules.
fn released_docs() -> String {
    let release = include_str!("../released/last").trim();
    let programs = Path::new(ROOT).join("tests/released").join(release).join("programs");

    let mut source = "#![allow(dead_code, unused_variables)]\n".to_owned();
    for entry in fs::read_dir(&programs).expect("the release's programs") {
        let file = entry.expect("a program").path();
        let name = file.file_stem().expect("a name").display();
        source += &format!("#[path = {file:?}]\nmod {name};\n");
    }

    source + &fs::read_to_string(programs.join("client_readme_1.rs")).expect("the README's first program")
}

/// Builds both programs, and returns their executables by name.
async fn build() -> BTreeMap<String, String> {
    let _ = fs::remove_dir_all(SCRATCH);
    let dir = Path::new(SCRATCH).join("programs");
    let tokio = json!({ "version": "1", "features": ["macros", "rt-multi-thread", "signal", "time"] });
    let by_git = json!({ "git": publish().await });
    let client = sized(by_git.clone(), json!({ "path": Path::new(ROOT).join("client") }));
    let of_docs = json!({ "loggos-client": client, "tokio": tokio, "futures": "0.3" });
    package(&dir.join("released-docs"), json!({ "dependencies": of_docs }), "main.rs", &released_docs());

    let readme = include_str!("../../client/README.md").split("```").nth(1).expect("a code block");
    let of_readme = json!({ "loggos-client": by_git, "tokio": tokio });
    package(
        &dir.join("readme"),
        json!({ "dependencies": of_readme }),
        "main.rs",
        readme.trim_start_matches("rust,no_run"),
    );

    let ours: Value = toml::from_str(include_str!("../../Cargo.toml")).expect("TOML");
    let mut dev = ours["profile"]["dev"].clone();
    for name in ["loggos-protocol", "loggos-trust", "loggos-registry", "loggos-client"] {
        dev["package"][name] = json!({ "opt-level": 0, "incremental": false });
    }
    let manifest = json!({
        "workspace": { "members": ["released-docs", "readme"] },
        "dependencies": workspace_dependencies().await,
        "profile": { "dev": dev },
    });
    package(&dir, manifest, "lib.rs", "");
    fs::copy(Path::new(ROOT).join("Cargo.lock"), dir.join("Cargo.lock")).expect("the lock file");
    let messages =
        cargo(&dir, "build --offline --workspace --bins --message-format json-render-diagnostics").await;
    let executable = |line| {
        let message: Value = serde_json::from_str(line).ok()?;
        let name = message["target"]["name"].as_str()?;
        if message["fresh"] == false {
            eprintln!("compiled {name}");
        }
        Some((name.to_owned(), message["executable"].as_str()?.to_owned()))
    };
    messages.lines().filter_map(executable).collect()
}

#[tokio::test]
async fn programs_outside_the_workspace_build_and_run() {
    let programs = build().await;
    let data = tempfile::tempdir().expect("a directory");
    let mut serve = Command::new(env!("CARGO_BIN_EXE_loggos"));
    serve.args(["serve", "--log", "error", "--data-dir"]).arg(data.path()).stdout(Stdio::null());
    for listener in ["--listen", "--coordinator-listen", "--peer-listen", "--http-listen"] {
        serve.args([listener, "127.0.0.1:0"]);
    }
    let mut server = serve.kill_on_drop(true).spawn().expect("the server starts");
    let ready = async {
        loop {
            match serde_json::from_slice::<Value>(
                &fs::read(data.path().join("addresses.json")).unwrap_or_default(),
            ) {
                Ok(addresses) => return addresses,
                Err(_) => sleep(POLL).await,
            }
        }
    };
    let addresses = timeout(RUN_DEADLINE, ready).await.expect("the server is ready");
    let bootstrap = addresses["kafka"].as_str().expect("an address");
    for name in ["released-docs", "readme"] {
        let printed = output(Command::new(&programs[name]).arg(bootstrap), RUN_DEADLINE).await;
        assert_eq!(printed.lines().last(), Some("two pairs of sandals"), "{name}");
    }
    server.kill().await.expect("the server ends");
}
