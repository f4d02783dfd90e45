# Every target is safe to run twice; `make verify` is what CI runs.
CARGO ?= cargo

.PHONY: verify check dist fmt lint docs test fix build setup sim interop chaos compose bench fuzz

# What CI runs, read-only.
verify: setup fmt lint lint-programs deny docs test

# Programs that the tests talk to: Debian's kcat and ZooKeeper, pinned client libraries. Says what it can't get.
setup:
	tests/setup

fmt:
	$(CARGO) fmt --all --check

lint:
	$(CARGO) clippy --workspace --all-targets -- -D warnings

# The test programs in other languages.
.PHONY: lint-programs
lint-programs:
	tests/lint

# The dependencies' licences, sources and advisories, by a pinned cargo-deny.
.PHONY: deny
deny:
	tests/deny

docs:
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --workspace --no-deps --quiet

# Before a commit: format, lints, unit tests, house rules. Installs nothing.
check: fmt lint
	$(CARGO) test --workspace --lib --bins --test tidy

# Unit, property and crash tests, slices of every simulation, a round with each kind of real client; then three servers that
# lose each other for three minutes, alone on the machine (root; skipped elsewhere).
test: setup
	$(CARGO) test --workspace --no-fail-fast -- $(TEST_FLAGS)
	LOGGOS_CHAOS_SEED=$${LOGGOS_CHAOS_SEED:-1} LOGGOS_CHAOS_SECONDS=$${LOGGOS_CHAOS_SECONDS:-180} \
	$(CARGO) test --workspace --test e2e -- --ignored --show-output chaos_of_three

# Compiles the tests without running them.
.PHONY: build-tests
build-tests:
	$(CARGO) test --workspace --no-run

# Mends what can be mended by a tool.
fix:
	$(CARGO) fmt --all
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged

build:
	$(CARGO) build --release

# The binary for packages, with link-time and profile-guided optimisation: target/dist/loggos.
dist:
	CARGO="$(CARGO)" packaging/dist/build

# The Debian package, in target/debian.
.PHONY: deb packages
deb: dist
	packaging/debian/build $${CARGO_TARGET_DIR:-target}/dist/loggos $${CARGO_TARGET_DIR:-target}/debian

# Installs, upgrades and removes the package, the image and the Kubernetes pods (podman, as root).
packages: build
	tests/packages/run

# The simulations with many seeds: journal and log crashes, groups, replicas, the coordinator's
# ensemble.
sim:
	LOGGOS_SIM_SEEDS=$${LOGGOS_SIM_SEEDS:-200} LOGGOS_GROUP_SEEDS=$${LOGGOS_GROUP_SEEDS:-20000} \
	LOGGOS_STREAMS_SEEDS=$${LOGGOS_STREAMS_SEEDS:-20000} \
	LOGGOS_TRANSACTION_SEEDS=$${LOGGOS_TRANSACTION_SEEDS:-10000} LOGGOS_OWNERSHIP_SEEDS=$${LOGGOS_OWNERSHIP_SEEDS:-5000} \
	LOGGOS_REPLICA_SEEDS=$${LOGGOS_REPLICA_SEEDS:-5000} LOGGOS_PAXOS_SEEDS=$${LOGGOS_PAXOS_SEEDS:-5000} \
	LOGGOS_SHARE_SEEDS=$${LOGGOS_SHARE_SEEDS:-2000} \
	$(CARGO) test --release -p loggos-share -p loggos-storage -p loggos-log -p loggos-control -p loggos-broker -p loggos-coordinator -- --nocapture

# These two are gates: a test that lacks a client or a privilege fails instead of being skipped.
interop chaos: export LOGGOS_SKIPS_FAIL ?= true

# Hundreds of MB of real lines through every client and codec, byte by byte; thousands of random histories beside a
# real ZooKeeper, and the coordinator's conformance cases on one.
interop: setup build
	benches/peers/fetch
	tests/setup --interop
	LOGGOS_DIFFERENTIAL_SEEDS=$${LOGGOS_DIFFERENTIAL_SEEDS:-3000} \
	$(CARGO) test --release -p loggos-coordinator --test differential
	tests/interop/conformance --release
	$(CARGO) test --release -p loggos-schema --test schemas -- --ignored --nocapture interop_
	LOGGOS_SCHEMA_SEEDS=$${LOGGOS_SCHEMA_SEEDS:-20000} $(CARGO) test -p loggos-schema --features json-validation --lib
	LOGGOS_RELEASED_BINARY=$${LOGGOS_RELEASED_BINARY:-$$(tests/released/build)} \
	$(CARGO) test --release -p loggos --test e2e -- --ignored --nocapture real_input apache_kafka_ interop_

# Hundreds of kills under load, power cuts on loop devices, twenty minutes each of three and of five servers that lose each
# other and their disks (root), and ten of groups that lose servers and members. Then figures: how long clients wait
# for a new leader of the ensemble, groups for another broker, producers for a new leader of a partition; a hundred partitions
# that move under load.
chaos: setup build
	LOGGOS_KILLS=$${LOGGOS_KILLS:-200} \
	$(CARGO) test --release -p loggos --test e2e -- --nocapture kill_under_load power_cut disk_full journal_bypass
	LOGGOS_CHAOS_FAULTS=$${LOGGOS_CHAOS_FAULTS:-all} LOGGOS_CHAOS_SECONDS=$${LOGGOS_CHAOS_SECONDS:-1200} \
	$(CARGO) test --release -p loggos --test e2e -- --ignored --nocapture --test-threads 1 chaos_of_
	LOGGOS_CHAOS_SECONDS=$${LOGGOS_TRANSACTION_CHAOS_SECONDS:-600} \
	$(CARGO) test --release -p loggos --test e2e -- --ignored --nocapture transactional_copy
	LOGGOS_GROUP_CHAOS_SECONDS=$${LOGGOS_GROUP_CHAOS_SECONDS:-600} \
	$(CARGO) test --release -p loggos --test e2e -- --ignored --nocapture --test-threads 1 \
	  group_faults how_soon_groups longest_gaps
	$(CARGO) test --release -p loggos --test e2e -- --ignored --nocapture no_letter_is_lost
	LOGGOS_AGENT_SOAK_SECONDS=$${LOGGOS_AGENT_SOAK_SECONDS:-3600} \
	$(CARGO) test --release -p loggos --test e2e -- --ignored --nocapture agent_soak
	LOGGOS_FAIL_OVERS=$${LOGGOS_FAIL_OVERS:-50} $(CARGO) test --release -p loggos --test e2e -- --nocapture --test-threads 1 fail_over_after
	$(CARGO) bench -p loggos-benches --bench failover -- --runs $${LOGGOS_FAILOVER_RUNS:-30} $(BENCH_FAILOVER)
	$(CARGO) bench -p loggos-benches --bench scale -- moves

# docker-compose.yml brought up for real, a client outside, each container killed in turn (Docker, or podman as root).
compose: build
	tests/compose/run

# Loggos beside Apache Kafka, the same client, the same machine; figures for benches/RESULTS.md.
bench: build
	benches/peers/fetch
	tests/setup
	$(CARGO) bench -p loggos-benches --bench end_to_end -- $(BENCH)
	$(CARGO) bench -p loggos-benches --bench registry -- $(BENCH_REGISTRY)
	$(CARGO) bench -p loggos-benches --bench replication -- $(BENCH_REPLICATION)
	$(CARGO) bench -p loggos-benches --bench long_link -- loggos
	$(CARGO) bench -p loggos-benches --bench scale -- $(BENCH_SCALE)
	$(CARGO) bench -p loggos-benches --bench transactions -- loggos kafka
	$(CARGO) bench -p loggos-benches --bench groups -- $(BENCH_GROUPS)
	$(CARGO) bench -p loggos-benches --bench streams -- --runs 3
	for scenario in deliver single retry; do for servers in 1 3; do \
	  $(CARGO) bench -p loggos-benches --bench queues -- $$scenario --servers $$servers || exit; done; done
	for scenario in member-killed leader-killed write-budget; do $(CARGO) bench -p loggos-benches --bench queues -- $$scenario || exit; done
	$(CARGO) bench -p loggos-benches --bench compaction -- $(BENCH_COMPACTION)
	$(CARGO) bench -p loggos-benches --bench tier_fork
	$(CARGO) bench -p loggos-benches --bench tier_restore
	$(CARGO) bench -p loggos-benches --bench http_records
	$(CARGO) bench -p loggos-benches --bench schema_registry
	$(CARGO) bench -p loggos-benches --bench authorizer
	$(CARGO) bench -p loggos-benches --bench security -- $(BENCH_SECURITY)
	$(CARGO) bench -p loggos-benches --bench tls_stream
	$(CARGO) bench -p loggos-benches --bench consumer -- $(BENCH_CONSUMER)
	$(CARGO) bench -p loggos-benches --bench decoding
	$(CARGO) bench -p loggos-benches --bench mirror -- $(BENCH_MIRROR)
	$(CARGO) bench -p loggos-benches --bench moving
	for scenario in directory minio crowd seek; do $(CARGO) bench -p loggos-benches --bench tier_reads -- $$scenario || exit; done
	$(CARGO) bench -p loggos-benches --bench tier_uploads -- upload --stores untiered,memory,directory,minio,down
	$(CARGO) bench -p loggos-benches --bench tier_uploads -- replace

# The client's public API against the released one, by a pinned cargo-semver-checks.
.PHONY: semver
semver:
	tests/outside/semver

# Each decoder for a minute, under a memory bound (nightly and cargo-fuzz).
fuzz:
	@cargo +nightly fuzz --version >/dev/null 2>&1 || { echo "fuzz: needs a nightly toolchain and cargo install cargo-fuzz"; exit 1; }
	fuzz/seed
	for target in $$(cargo +nightly fuzz list); do \
	  cargo +nightly fuzz run $$target -- -max_total_time=$${FUZZ_SECONDS:-60} -rss_limit_mb=1024 -malloc_limit_mb=256 || exit 1; done
