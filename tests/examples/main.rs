//! The examples of docs/guides/start.md and docs/guides/in-your-tests.md. That for containers runs in
//! `make packages`.

#[path = "."]
mod with_peers {
    mod getting_started;
    mod orders;

    use std::process::Command;

    use loggos_harness::{python, root};

    #[test]
    fn the_pytest_example_passes() {
        let Some(python) = python() else { return };
        let scratch = tempfile::tempdir().expect("a directory");
        let mut pytest = Command::new(python);
        pytest.args(["-B", "-m", "pytest", "-p", "no:cacheprovider", "--basetemp"]).arg(scratch.path());
        pytest.arg(root().join("tests/examples")).env("LOGGOS", env!("CARGO_BIN_EXE_loggos"));
        let output = pytest.output().expect("Python starts");
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
        );
    }
}
