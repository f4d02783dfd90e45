# Every target is safe to run twice. docs/internals/testing.md says how the tests are divided among them.
CARGO ?= cargo
export CARGO
# All tests, with those that link librdkafka.
ALL_TESTS := --workspace --features librdkafka-tests
# The long runs share one build: another choice of packages would change the features, and compile everything again.
LONG_TESTS := --release $(ALL_TESTS) --no-fail-fast
E2E := $(LONG_TESTS) --test e2e
BUILD := $${CARGO_TARGET_DIR:-target}
# Cargo locks its build directory. The lints have one of their own, so that they run beside a build or the tests.
LINTS := $(BUILD)/lints
# Begins a command that needs the last release's binary, and builds that unless LOGGOS_RELEASED_BINARY names it.
LAST_RELEASE = LOGGOS_RELEASED_BINARY=$${LOGGOS_RELEASED_BINARY:-$$(tests/released/build)} && export LOGGOS_RELEASED_BINARY &&

.PHONY: help verify check dist fmt lint docs fix build setup soak interop chaos failover compose bench fuzz

# The first target, and so what plain `make` does.
help:
	@echo 'cargo test -p CRATE   the tests of one crate, such as loggos-log'
	@echo 'make check            before a commit: formatting, clippy, unit tests and the house rules'
	@echo 'make test             also simulations and end-to-end tests; installs nothing'
	@echo 'make test-changed     before a merge: the lints, and the tests of what differs from main or from BASE'
	@echo 'make fix              applies the fixes of rustfmt and clippy'
	@echo 'make build            the release binary, target/release/loggos'
	@echo 'make soak             20 minutes of simulations with fresh seeds'
	@echo 'make verify           the whole gate; needs root, and installs packages'
	@echo 'The Makefile describes all targets, and docs/internals/testing.md the tests.'

# The gate, or with PART=quick, system or peers one of its parts. It needs root.
verify:
	.ci/run $(PART)

# All that `verify` leaves out and a release needs, in turn and with a line for each. It needs root, and takes hours.
# RUNS chooses some of them.
.PHONY: long-runs
long-runs:
	tests/long-runs $(RUNS)

# The programs that test-peers, test-root and the lints need. Fails with the names of those that it can't get.
setup:
	tests/setup

fmt:
	$(CARGO) fmt --all --check

# With all features, and so with the fuzz targets. The benchmarks compile only on Linux.
IS_LINUX := $(filter Linux,$(shell uname -s))
LINTED := --workspace$(if $(IS_LINUX),, --exclude loggos-benches)
lint: lint-directory
	$(CARGO) clippy --target-dir "$(LINTS)" $(LINTED) --all-targets --all-features -- -D warnings

# It begins as a copy of the dependencies' build, which has the C libraries and the macros already.
.PHONY: lint-directory
lint-directory:
ifdef IS_LINUX
	@[ -d "$(LINTS)" ] || [ ! -d "$(BUILD)/debug" ] || .ci/cache copy "$(BUILD)" "$(LINTS)"
endif

# With fewer features: e2e as `make test` builds it, and the client with none.
# The first line keeps the libraries' features of `lint`, so that it checks only the root package again.
.PHONY: lint-features
lint-features: lint-directory
	$(CARGO) clippy --target-dir "$(LINTS)" --workspace --test e2e --features loggos-coordinator/mutants,loggos-registry/sim,loggos-storage/sim -- -D warnings
	$(CARGO) clippy --target-dir "$(LINTS)" -p loggos-client --no-default-features -- -D warnings

# The test programs in other languages.
.PHONY: lint-programs
lint-programs:
	tests/lint

# The dependencies' licences, sources and advisories, by a pinned cargo-deny.
.PHONY: deny
deny:
	tests/deny

# `docs` has the client and the crates that it re-exports, which programs link. Its last package selects the features of `lint`.
.PHONY: all-docs
docs all-docs: export RUSTDOCFLAGS = -D warnings
docs:
	$(CARGO) doc --all-features --no-deps --quiet -p loggos-client -p loggos-protocol -p loggos-registry -p loggos-trust -p loggos-shared-build

all-docs:
	$(CARGO) doc --workspace --all-features --no-deps --quiet

# Before a commit: format, lints, and the unit tests and house rules of `make test`. Installs nothing.
check: fmt lint
	$(CARGO) test --lib --bins --test tidy -- --skip as_root:: --skip with_peers:: --skip system_tests:: --skip many_seeds

# A test's module path assigns it to one of these four, unless it is a broad test. None of them skips a test.
.PHONY: test test-system test-peers test-root build-tests

# Needs Rust and a C compiler: unit and property tests, a slice of each simulation, end-to-end tests of each feature.
test:
	tests/run $@

# The other end-to-end tests, slow tests, more seeds, doc tests.
test-system: setup
	tests/run $@

# Clients and servers of other projects, and the data of each release.
test-peers: setup
	tests/run $@

# Power cuts, full disks and network partitions.
test-root:
	@[ "$$(id -u)" -eq 0 ] || { echo "make $@ needs: root" >&2; exit 1; }
	-tests/setup
	tests/run $@

# The one check before a merge: the lints, and the tests of what differs from the commit BASE, by default main (root).
# `changed-tests` is its tests alone.
.PHONY: test-changed changed-tests
test-changed:
	.ci/run changed

# `test-broad` runs what the gate leaves out. `record-seconds` runs all tests, and writes tests/seconds.txt (root).
.PHONY: test-broad record-seconds
test-broad record-seconds changed-tests: setup
	tests/run $@

# The gate's tests and the broad ones, with the larger inputs and further rounds that the costliest have (root).
.PHONY: full-size
full-size:
	LOGGOS_FULL_SIZE=true LOGGOS_FULL_BUILD=true $(MAKE) --keep-going test test-system test-peers test-root test-broad journal-power-cuts

.PHONY: journal-power-cuts
journal-power-cuts:
	$(CARGO) test $(E2E) -- --ignored journal_size_as_root::power_cuts

# Checks that everything compiles for macOS, and runs `make test` on Linux with the code that macOS uses.
.PHONY: portable
portable:
	tests/portable/check
	LOGGOS_PLATFORM=portable tests/run test

# Compiles the tests without running them.
build-tests:
	$(CARGO) test --locked $(ALL_TESTS) --no-run

# Mends what can be mended by a tool.
fix: lint-directory
	$(CARGO) fmt --all
	$(CARGO) clippy --target-dir "$(LINTS)" $(LINTED) --all-targets --all-features --fix --allow-dirty --allow-staged

build:
	$(CARGO) build --release

# The binary for packages, with link-time and profile-guided optimisation: target/dist/loggos.
dist:
	CARGO="$(CARGO)" packaging/dist/build

# The Debian package, in target/debian.
.PHONY: deb packages
deb: dist
	packaging/debian/build $(BUILD)/dist/loggos $(BUILD)/debian

# Archives and packages for glibc 2.28, the chart and their checksums, in target/archives. docs/internals/releasing.md has the variables.
.PHONY: release test-archives check-tag publish toolchain
release:
	packaging/release/build

# Runs the README's commands from those archives (root, or user namespaces), and tests the scripts of a release.
test-archives:
	tests/archives/run
	tests/archives/scripts

# Fails unless TAG names this version.
check-tag:
	packaging/release/check-tag "$$TAG"

# Publishes the archives as GitHub's release TAG, and their binaries as IMAGE (Debian or Ubuntu, as root).
publish: check-tag
	tests/setup --publish
	packaging/release/publish "$$TAG" "$$IMAGE"

# Makes rustup use the oldest supported Rust in this checkout, as the workflows do.
RUST_VERSION = $(shell sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
toolchain:
	rustup toolchain install $(RUST_VERSION) --profile minimal --component clippy --component rustfmt --no-self-update
	rustup override set $(RUST_VERSION)

# GCC, Python, Java, Maven and Node in the required versions, for the workflows on Linux (micromamba).
.PHONY: other-toolchains
other-toolchains:
	.github/toolchains

# Installs, upgrades and removes the package, the image and the Helm chart (podman, as root).
packages: build
	tests/setup --packages
	$(LAST_RELEASE) tests/packages/run

# Builds the binary, the package and the image for arm64, and tests them under emulation (Debian, as root).
.PHONY: arm64
arm64: setup
	tests/arm64/run

# The gate has a fixed seed for properties and generated data. `interop` draws one, and prints it.
RANDOM_SEED := $(shell od -An -N4 -tu4 /dev/urandom | tr -d ' ')
interop: export PROPTEST_RNG_SEED ?= $(RANDOM_SEED)
PRINT_SEED = @echo "replay with PROPTEST_RNG_SEED=$$PROPTEST_RNG_SEED"

# The soak's runner. `cargo run -p` would select other features, and compile its libraries again.
SOAK := $(BUILD)/debug/loggos-soak
.PHONY: soak-runner soak-with-release planted
soak-runner:
	$(CARGO) build --quiet --workspace --bin loggos-soak

# Every simulation and property with fresh seeds, on all cores. docs/internals/testing.md has MINUTES and the other variables.
soak: soak-runner
	$(SOAK) soak

# The same, but the simulated servers may begin on the last release, and upgrade.
soak-with-release: soak-runner
	$(LAST_RELEASE) $(SOAK) soak

# The server simulation searches for each of its planted bugs. It shares the soak's build.
PLANTED := $(CARGO) test --profile soak -p loggos -p loggos-server-sim --lib
planted:
	$(PLANTED) -- --ignored planted:: --list | grep -q ': test$$' || { echo "make $@ has no test on this platform" >&2; exit 1; }
	LOGGOS_BINARY=$${LOGGOS_BINARY:-$$(tests/executable loggos build --profile soak -p loggos)} && export LOGGOS_BINARY && \
	$(PLANTED) -- --ignored planted:: --show-output

# These are gates: a test that lacks a client or a privilege fails instead of being skipped.
journal-power-cuts interop-coordinator interop-schemas interop-clients upgrades chaos every-chaos failover-tests: export LOGGOS_SKIPS_FAIL ?= true

# Its parts in turn, also after a failure. ONLY runs just the applications that it names.
ifdef ONLY
interop: applications
else
interop:
	$(PRINT_SEED)
	$(MAKE) --keep-going --jobs=1 interop-coordinator interop-schemas interop-clients upgrades applications
endif

.PHONY: interop-setup interop-coordinator interop-schemas interop-clients
interop-setup:
	benches/peers/fetch
	tests/setup --interop

# Thousands of random histories beside a real ZooKeeper, and the coordinator's conformance cases on one.
interop-coordinator: interop-setup
	LOGGOS_DIFFERENTIAL_SEEDS=$${LOGGOS_DIFFERENTIAL_SEEDS:-3000} \
	$(CARGO) test $(LONG_TESTS) --test integration differential_with_peers::
	tests/interop/conformance $(LONG_TESTS)

# Schemas beside Java's Avro, and with many seeds.
interop-schemas: interop-setup
	$(CARGO) test $(LONG_TESTS) --test schemas -- --ignored --nocapture interop_
	LOGGOS_SCHEMA_SEEDS=$${LOGGOS_SCHEMA_SEEDS:-20000} $(CARGO) test -p loggos -p loggos-schema --lib --test schemas

# Hundreds of MB of real lines through every client and codec, byte by byte; Kafka itself, its tools, Streams and Connect.
interop-clients: interop-setup
	$(CARGO) test $(E2E) -- --ignored --nocapture real_input apache_kafka_ interop_

# Clusters of the last release upgrade one server at a time, and go back (root).
.PHONY: upgrades
upgrades: setup
	$(LAST_RELEASE) $(CARGO) test $(E2E) -- --ignored --nocapture ::upgrade_

# Debezium, Spark, Spring Kafka, MirrorMaker 2 and Patroni, each over a failover: ONLY=debezium,spark,spring,mirror-maker,patroni.
# With LOGGOS_BINARY, nothing is built.
.PHONY: applications
COMMA := ,
applications: $(if $(LOGGOS_BINARY),,build)
	tests/setup --applications $(subst $(COMMA), ,$(ONLY))
	$(BUILD)/peers/python/bin/python -B tests/interop/applications/run.py $(subst $(COMMA), ,$(ONLY))

# The request versions that Kafka 4 has dropped, beside Kafka 3.9 and with Debian's kafka-python:
# ONLY=differential,topics,secure,failover,backlog. ONLY=rates is a benchmark. With LOGGOS_BINARY, nothing is built.
.PHONY: older-clients
older-clients: $(if $(LOGGOS_BINARY),,build)
	tests/setup --older-clients
	$(BUILD)/peers/python/bin/python -B tests/interop/older/run.py $(subst $(COMMA), ,$(ONLY))

# Healthy applications and a rolling restart raise no alert, finding or warning. ONLY names some applications, and
# ARGUMENTS=--help lists them and the options. With LOGGOS_BINARY, nothing is built.
.PHONY: quiet-day
quiet-day: $(if $(LOGGOS_BINARY),,build)
	tests/setup --quiet-day
	$(BUILD)/peers/python/bin/python -B tests/quiet-day/run.py $(ARGUMENTS) $(subst $(COMMA), ,$(ONLY))

# The order by key as Java, confluent-kafka and franz-go see it, on twenty fresh seeds or on SEEDS='7 8'.
# With LOGGOS_BINARY, nothing is built.
.PHONY: ordered-jobs
ordered-jobs: setup $(if $(LOGGOS_BINARY),,build)
	$(BUILD)/peers/python/bin/python -B tests/interop/ordered-jobs/run.py $(SEEDS)

# The guides' procedures on named hosts, beyond those of the gate (root). ONLY=witness,mirror selects stories.
.PHONY: procedures
procedures: setup $(if $(LOGGOS_BINARY),,build)
	benches/peers/fetch
	$(BUILD)/peers/python/bin/python -B tests/procedures/run.py \
	  $${LOGGOS_BINARY:-$(BUILD)/release/loggos} $(subst $(COMMA), ,$(ONLY))

# Apache Kafka's own integration tests. TESTS selects some by a regular expression.
.PHONY: conformance
conformance: build
	tests/conformance/run "$$TESTS"

# Short rounds of real servers under faults, with fresh seeds and the variables of `soak` (root).
chaos: soak-runner setup
	$(SOAK) chaos

# One round of each kind, since a budget of time reaches only some (root).
.PHONY: every-chaos
every-chaos: soak-runner setup
	names=$$($(SOAK) chaos-names) || exit; status=0; for name in $$names; do \
	  ONLY=$$name SEED=$(RANDOM_SEED) $(SOAK) chaos || { status=1; echo "FAILED: make chaos ONLY=$$name SEED=$(RANDOM_SEED)"; }; \
	done; exit $$status

# Figures, on a quiet machine: how long clients wait for a new leader of the ensemble, groups for another broker, producers
# for a new leader of a partition; a hundred partitions that move under load.
failover: failover-tests
	$(CARGO) bench $(ALL_TESTS) --bench failover -- --runs $${LOGGOS_FAILOVER_RUNS:-30} $(BENCH_FAILOVER)
	$(CARGO) bench $(ALL_TESTS) --bench scale -- moves

.PHONY: failover-tests
failover-tests: setup
	$(CARGO) test $(E2E) -- --ignored --nocapture --test-threads 1 how_soon_groups longest_gaps
	LOGGOS_FAIL_OVERS=$${LOGGOS_FAIL_OVERS:-50} $(CARGO) test $(E2E) -- --nocapture --test-threads 1 fail_over_after

# Mistakes on a tiered cluster, and the undo of each. It runs twenty fresh seeds, or replays SEED.
# With LOGGOS_BINARY, nothing is built.
.PHONY: undo
undo: $(if $(LOGGOS_BINARY),,build)
	-tests/setup
	$(BUILD)/peers/python/bin/python -B tests/undo/judge.py \
	  "$${LOGGOS_BINARY:-$(BUILD)/release/loggos}" $(SEED) --seeds $(if $(SEED),1,20)

# How long librdkafka and Java wait during each fault of the network, and whether a full load demotes a broker (root).
# ARGUMENTS=--help lists the options. With LOGGOS_BINARY, nothing is built.
.PHONY: network-gaps overload
network-gaps overload: $(if $(LOGGOS_BINARY),,build)
	-tests/setup
	$(BUILD)/peers/python/bin/python -B benches/networks/$(@:network-%=%).py $(ARGUMENTS)

# docker-compose.yml brought up for real, a client outside, each container killed in turn (Docker, or podman as root).
compose: build
	tests/compose/run

# Loggos beside Apache Kafka, the same client, the same machine; figures for benches/RESULTS.md. The last two need root.
bench: build
	benches/peers/fetch
	-tests/setup
	$(CARGO) bench -p loggos-benches --bench end_to_end -- $(BENCH)
	$(CARGO) bench -p loggos-benches --bench per_core
	$(CARGO) bench -p loggos-benches --bench registry -- $(BENCH_REGISTRY)
	$(CARGO) bench -p loggos-benches --bench replication -- $(BENCH_REPLICATION)
	$(CARGO) bench -p loggos-benches --bench long_link -- loggos
	$(CARGO) bench -p loggos-benches --bench scale -- $(BENCH_SCALE)
	$(CARGO) bench -p loggos-benches --bench year
	$(CARGO) bench -p loggos-benches --bench transactions -- loggos kafka
	$(CARGO) bench -p loggos-benches --bench groups -- $(BENCH_GROUPS)
	$(CARGO) bench -p loggos-benches --bench streams -- --runs 3
	for scenario in deliver single retry; do for servers in 1 3; do \
	  $(CARGO) bench -p loggos-benches --bench queues -- $$scenario --servers $$servers || exit; done; done
	for scenario in key-order member-killed leader-killed write-budget; do $(CARGO) bench -p loggos-benches --bench queues -- $$scenario || exit; done
	$(CARGO) bench -p loggos-benches --bench compaction -- $(BENCH_COMPACTION)
	$(CARGO) bench -p loggos-benches --bench tier_fork
	$(CARGO) bench -p loggos-benches --bench tier_restore
	$(CARGO) bench -p loggos-benches --bench http_records
	$(CARGO) bench -p loggos-benches --bench schema_registry
	$(CARGO) bench -p loggos-benches --bench authorizer
	$(CARGO) bench -p loggos-benches --bench planner
	$(CARGO) bench -p loggos-benches --bench security -- $(BENCH_SECURITY)
	$(CARGO) bench -p loggos-benches --bench consumer -- $(BENCH_CONSUMER)
	$(CARGO) bench -p loggos-benches --bench client_cpu
	$(CARGO) bench -p loggos-benches --bench decoding
	$(CARGO) bench -p loggos-benches --bench mirror -- $(BENCH_MIRROR)
	$(CARGO) bench -p loggos-benches --bench moving
	for scenario in directory minio crowd seek; do $(CARGO) bench -p loggos-benches --bench tier_reads -- $$scenario || exit; done
	$(CARGO) bench -p loggos-benches --bench tier_uploads -- upload --stores untiered,memory,directory,minio,down
	$(CARGO) bench -p loggos-benches --bench tier_uploads -- replace
	$(CARGO) bench -p loggos-benches --bench costs
	for fs in ext4 xfs; do $(CARGO) bench -p loggos-benches --bench volume -- --fs $$fs $(BENCH_VOLUME) || exit; done

# Each decoder for a minute, or for FUZZ_SECONDS. ONLY=batch,jute selects targets.
fuzz:
	tests/setup --fuzz
	tests/fuzz/run $(subst $(COMMA), ,$(ONLY))
