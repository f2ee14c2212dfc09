# Start with `make run` and `make test`. Both install what is missing. CONTRIBUTING.md describes the workflow.

TARGET := $(or $(CARGO_TARGET_DIR),target)
REKINDLE := $(TARGET)/debug/rekindle
VENV := $(abspath $(TARGET))/venv
# Runs a command with the virtual environment first in PATH and with the built binary in REKINDLE.
IN_VENV := PATH="$(VENV)/bin:$$PATH" REKINDLE="$(abspath $(REKINDLE))"
RELEASE_VENV := $(abspath $(TARGET))/release-venv
IN_RELEASE_VENV := PATH="$(RELEASE_VENV)/bin:$$PATH"
CORPUS ?= $(REKINDLE_CORPUS)
CARGO := cargo
STAGE := @tools/scripts/stage.sh
SUBMAKE := $(MAKE) --no-print-directory
PYTEST := $(IN_VENV) python -m pytest
RUST_TESTS := env $(IN_VENV) tools/scripts/test-rust.sh
# `$(STAGE_BESIDE) NAME COMMAND -- OTHER` runs a stage in the CPU time that the other command leaves idle.
STAGE_BESIDE := @tools/scripts/beside.sh tools/scripts/stage.sh
# The latest release.
PREVIOUS_COMMIT := 5705ef55
# Programs that `make compare-previous` runs.
PROGRAMS ?= 2000
# Inputs that `make fuzz` runs per target.
RUNS ?= 1000000

.PHONY: run paper crawler build quick test test-slow build-tests test-rust test-python test-docs compat verify lint fmt-check clippy ruff lint-python corpus fix bless
.PHONY: measure bench bench-apps bench-protocol evaluation fuzz jepsen mixed-cluster compose image dist check-dist setup venv
.PHONY: test-python-versions test-typescript test-conformance lint-javascript setup-node site docs compile-tests
.PHONY: compare-previous test-attached release-binary release-venv check-release-requirements
.PHONY: io-stages stage-typescript stage-rust stage-python jepsen-faults jepsen-upgrade

# The demo: an app whose nondeterministic role is killed together with the leader of the cluster.
# `--workspace` and an example select the same features as `make test`, which then reuses the dependencies.
# After `make test`, PROFILE=test compiles nothing.
BUILD_DEMO := $(CARGO) build --locked --workspace --bin rekindle --example checkout
PROFILE ?= dev
run: setup
	$(BUILD_DEMO) --profile $(PROFILE)
	$(REKINDLE) demo

# Workloads that are modelled on those of "Let It Recover", in under five minutes. Includes Erlang if `erlc` is installed.
PAPER := strategies --paper --unit 10 --unit 100 --crashes 2 --crashes 4 --crashes 6 --runs 2 --log error --out $(TARGET)/paper
paper: setup
	$(BUILD_DEMO) --profile test --bin rekindle-bench
	$(REKINDLE)-bench $(PAPER)

# A deployment file: a crawl whose worker F1 is killed together with the leader.
crawler: setup
	$(CARGO) build --locked --workspace --bin rekindle --bin rekindle-crawler --example checkout
	$(REKINDLE) run examples/deployment-files/crawler/crawler.toml --crash F1@20 --kill-leader

# `--examples` selects the features of the tests, so that `make test` compiles the workspace once instead of twice.
build: setup
	$(CARGO) build --locked --profile test --workspace --bins --examples

# The inner loop: lints and tests the pure crates, which need no RocksDB. `make quick CRATES=agent-core` narrows it.
# A test binary that passed is skipped until its inputs change.
CRATES ?= protocol model legacy state statemachine wire agent-core
quick: export CARGO_INCREMENTAL = 1
quick:
	$(CARGO) fmt --all --check
	$(CARGO) clippy --locked $(CRATES:%=-p rekindle-%) --all-targets -- -D warnings
	$(CARGO) test --locked $(CRATES:%=-p rekindle-%) --tests \
	    --config 'target."cfg(unix)".runner = ["$(CURDIR)/tools/scripts/run-if-changed.sh"]' \
	    -- $$(awk '$$1 == "slow" { print "--skip", $$2 }' .config/rust-tiers.txt)

# Every crate, SDK and stored format, and the regression seeds. Needs neither root nor Docker once its packages are installed.
test:
	$(STAGE) "compile tests" $(SUBMAKE) build-tests
	$(STAGE_BESIDE) "pure Rust (beside)" $(RUST_TESTS) fast pure -- $(SUBMAKE) -j1 io-stages

# With `make --keep-going`, a failure in one language does not hide those in the others.
io-stages: stage-typescript stage-rust stage-python
stage-typescript:
	$(STAGE) "TypeScript tests" $(SUBMAKE) test-typescript
stage-rust:
	$(STAGE) "Rust tests" $(RUST_TESTS) fast io
stage-python:
	$(STAGE) "Python tests" $(SUBMAKE) test-python

# What `make test` leaves out: the suites of .ci/suites.toml. SUITES names some of them.
test-slow: build-tests
	$(IN_VENV) python -m tools.ci $(SUITES)

test-attached: build-tests
	$(IN_VENV) python -m tools.ci attached

# The Python and Node tools are downloaded while the compiler runs.
build-tests: setup
	$(SUBMAKE) venv setup-node & tools=$$!; $(SUBMAKE) compile-tests; status=$$?; wait $$tools && exit $$status

compile-tests:
	$(CARGO) build --locked --profile test --workspace --bins --examples --tests

test-rust: setup venv
	$(RUST_TESTS) fast pure
	$(RUST_TESTS) fast io

test-python: build venv setup-node
	$(PYTEST) -n 4 -m "not slow"

# The oldest and the newest Python that the SDK supports. tools/scripts/cpython_tests.py runs CPython's own tests beside an app.
PYTHONS ?= 3.10 3.15
test-python-versions: build
	for version in $(PYTHONS); do \
	    REKINDLE="$(abspath $(REKINDLE))" tools/scripts/test-python-version.sh $$version "$(abspath $(TARGET))/python-$$version" \
	        $(PYTHON_TESTS) || exit; \
	done

test-typescript: setup-node
	cd clients/typescript && rm -rf build && tsc -p test && timeout 600 node --test build/test/*.test.js

# The same scenarios for every SDK; see clients/conformance/README.md.
test-conformance: build venv setup-node
	$(PYTEST) -n 4 clients/conformance tools/generator

# Checks the links of all Markdown pages, and runs the tutorials and task pages as printed.
test-docs: build venv setup-node
	$(PYTEST) -n 4 docs/tests

# The manual as a site in $(TARGET)/site. Needs Python 3.11. Fails on a broken link or anchor.
site: venv setup-node
	$(IN_VENV) NO_MKDOCS_2_WARNING=1 mkdocs build --config-file tools/site/mkdocs.yml --site-dir "$(abspath $(TARGET))/site"

# The same with the Rust SDK's API reference, which compiles the SDK's dependencies.
docs: setup site
	$(CARGO) doc --locked --no-deps -p rekindle-sdk
	cp -R $(TARGET)/doc $(TARGET)/site/api/rust
	@echo "to read it: python3 -m http.server --bind 127.0.0.1 --directory $(TARGET)/site"

# Fails if a program or a data directory of an earlier release would no longer work. The tests show that it can fail.
compat: build venv setup-node
	$(PYTEST) -n 2 tools/compat/tests

# Changes no file. CI runs the same, then a part of `test-slow`.
verify: lint test corpus

lint: fmt-check clippy lint-python lint-javascript

lint-javascript: setup-node
	tools/scripts/lint-javascript.sh

ruff: venv
	$(IN_VENV) ruff check --config ruff.toml --no-cache .

lint-python: ruff
	$(IN_VENV) MYPY_CACHE_DIR="$(abspath $(TARGET))/mypy" tools/scripts/lint-python.sh

fmt-check: setup
	$(CARGO) fmt --all --check

clippy: setup
	$(CARGO) clippy --locked --workspace --all-targets -- -D warnings

# Reports how the checks agree with a corpus of protocols with known verdicts, where there is one. The baseline is for a selection of
# 203 files, so another selection can show further differences.
corpus: build
	@if [ -f "$(CORPUS)/MANIFEST.tsv" ]; then \
	    $(REKINDLE) protocol check --corpus "$(CORPUS)/MANIFEST.tsv" --baseline protocol/testdata/corpus-baseline.txt; \
	else \
	    echo "CORPUS names no directory with a MANIFEST.tsv: skipped"; \
	fi

# Writes: formatting, and what clippy can mend by itself.
fix: setup
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all

# Regenerates the golden files: diagnostics, diagrams, script traces, tables, docs/reference/cli.md and docs/reference/errors.md.
# Review the result with `git diff`.
bless: setup
	REWRITE=1 $(CARGO) test --locked --workspace --tests -- golden up_to_date scripts:: formats:: \
	    the_document_lists

# An optimised binary that rebuilds quickly, in $(TARGET)/measure. Needs micromamba.
BUILD_MEASURE := tools/scripts/with-prebuilt-rocksdb.sh $(CARGO) build --locked --profile measure -p rekindle --bin rekindle
measure: setup
	$(BUILD_MEASURE)

# Optimised build; compiles RocksDB once more.
bench: setup bench-protocol
	$(CARGO) build --locked --release --workspace --bin rekindle --bin rekindle-bench
	$(TARGET)/release/rekindle-bench load

# Compares applications with DBOS, Ray and Temporal; see tools/bench/apps/README.md. Needs root. ARGS go to compare.py.
BENCH_VENV := $(abspath $(TARGET))/bench-venv
bench-apps: setup
	$(CARGO) build --locked --release --workspace --bin rekindle --bin rekindle-bench --example benchmark
	tools/bench/apps/install.sh "$(BENCH_VENV)"
	"$(BENCH_VENV)/bin/python" tools/bench/apps/compare.py --rekindle $(TARGET)/release/rekindle $(ARGS)

# `make paper` on the optimised build. Copies its results into docs/reference/benchmarks.md and the README. Needs an idle machine for ten minutes.
evaluation: setup
	$(BUILD_MEASURE) -p rekindle-bench --bin rekindle-bench
	PYTHONDONTWRITEBYTECODE=1 $(TARGET)/measure/rekindle-bench $(PAPER) --in-turn
	python3 tools/bench/evaluation.py $(TARGET)/paper

# Time and peak memory of the front end by shape and size of a protocol; see protocol/benches/front_end.rs.
bench-protocol:
	$(CARGO) bench --locked -p rekindle-protocol --bench front_end

# Looks for texts that the front end cannot stand: a panic, 10 s, 1 GiB. Not part of `verify`, which runs the inputs saved
# in protocol/testdata/fuzz. Needs `cargo install cargo-fuzz`; see tools/fuzz/README.md.
fuzz:
	@for target in parser pipeline; do \
	    mkdir -p tools/fuzz/corpus/$$target; \
	    $(CARGO) fuzz run --fuzz-dir tools/fuzz --sanitizer none --no-trace-compares $$target tools/fuzz/corpus/$$target protocol/testdata/fuzz/$$target -- \
	        -dict=tools/fuzz/scribble.dict -max_len=4096 -timeout=10 -rss_limit_mb=1024 -entropic_scale_per_exec_time=1 \
	        -runs=$(RUNS) || exit 1; \
	done

# A minute of faults on real processes in network namespaces; skipped without root (77), except in CI.
# A run that says nothing because the machine's disk stalled (75) fails nobody's change.
# SEED, DURATION and FAULTS choose another run. After that every process is upgraded and brought back: from the binary that REKINDLE_PREVIOUS
# names, if it does.
SEED ?= 1
DURATION ?= 60s
FAULTS ?= all
NO_VERDICT = case $$? in 75) echo "no verdict: the disk stalled" ;; \
    77) tools/scripts/skip.sh "this machine cannot inject the faults" ;; *) false ;; esac
jepsen: jepsen-faults jepsen-upgrade

jepsen-faults: build venv
	@$(IN_VENV) $(TARGET)/debug/rekindle-jepsen netns --seed $(SEED) --duration $(DURATION) --faults $(FAULTS) --attached 2 \
	    --out $(TARGET)/jepsen || $(NO_VERDICT)

jepsen-upgrade: build
	@$(TARGET)/debug/rekindle-jepsen upgrade --seed $(SEED) --duration 10s \
	    --out $(TARGET)/jepsen-upgrade || $(NO_VERDICT)

# Upgrades a cluster under load from the previous release to this build, one process at a time, and back. Needs root.
# Builds that release from git, with its own RocksDB, unless REKINDLE_PREVIOUS names its binary.
PREVIOUS := $(abspath $(TARGET))/release-$(PREVIOUS_COMMIT)
REKINDLE_PREVIOUS ?= $(PREVIOUS)/target/debug/rekindle
mixed-cluster: build $(REKINDLE_PREVIOUS)
	$(TARGET)/debug/rekindle-jepsen upgrade --previous $(REKINDLE_PREVIOUS) --seed $(SEED) --duration 20s \
	    --out $(TARGET)/jepsen-mixed-cluster

# Runs the same generated programs on that release and on this build.
compare-previous: build venv $(REKINDLE_PREVIOUS)
	mkdir -p $(PREVIOUS) && git archive $(PREVIOUS_COMMIT) clients/python | tar -x -C $(PREVIOUS)
	$(IN_VENV) python -m tools.generator $(REKINDLE_PREVIOUS) --python-sdk $(PREVIOUS)/clients/python --programs $(PROGRAMS) \
	    --record $(PREVIOUS)/outcomes.json.xz
	$(IN_VENV) python -m tools.generator $(TARGET)/debug/rekindle --compare $(PREVIOUS)/outcomes.json.xz \
	    --previous $(REKINDLE_PREVIOUS) $(PREVIOUS)/clients/python

$(PREVIOUS)/target/debug/rekindle:
	mkdir -p $(PREVIOUS)
	git archive --output $(PREVIOUS)/source.tar $(PREVIOUS_COMMIT)
	tar -xf $(PREVIOUS)/source.tar -C $(PREVIOUS)
	cd $(PREVIOUS) && $(CARGO) build --locked --target-dir target --bin rekindle

# The experiments of docker/README.md on a cluster in containers, and half a minute of faults; skipped without an engine, except in CI.
compose: build venv
	@if docker info > /dev/null 2>&1; then \
	    docker/images.sh $(TARGET)/debug && docker/experiments.sh && $(PYTEST) docker/tests -m compose && \
	    { $(TARGET)/debug/rekindle-jepsen compose --seed $(SEED) --duration 30s --out $(TARGET)/jepsen-compose || $(NO_VERDICT); }; \
	else \
	    tools/scripts/skip.sh "there is no container engine"; \
	fi

# The binary of a release, with profile-guided optimisation unless PGO=0.
PGO ?= 1
release-binary: setup release-venv
ifeq ($(PGO),0)
	$(CARGO) build --locked --release -p rekindle --bin rekindle
else
	$(IN_RELEASE_VENV) tools/packaging/pgo/build.sh
endif

# The release: a wheel, the crates, a tarball, a .deb, a container image and their checksums, in $(TARGET)/dist. PACKAGES selects some.
dist: release-binary $(if $(filter npm,$(or $(PACKAGES),npm)),setup-node)
	$(IN_RELEASE_VENV) tools/packaging/dist.sh $(TARGET)/release/rekindle $(TARGET)/dist $(PACKAGES)

# Installs each package, and from git with pip and cargo, and runs the demo and a new project. ROUTES selects some.
check-dist: dist
	CARGO_TARGET_DIR="$(abspath $(TARGET))" tools/packaging/check.sh $(TARGET)/dist $(ROUTES)

# Installs the tools of `make dist` for the Python of Ubuntu 22.04, on which the release workflow builds, and loads them. Needs micromamba.
OLDEST := $(abspath $(TARGET))/release-python
check-release-requirements:
	tools/scripts/install-conda.sh "$(OLDEST)" python=3.10 pip
	PATH="$(OLDEST)/bin:$$PATH" tools/scripts/setup-venv.sh "$(OLDEST)-venv" release
	"$(OLDEST)-venv/bin/maturin" --version
	"$(OLDEST)-venv/bin/python" -c 'import rekindle.client, tools.packaging.pgo.train, tools.packaging.licenses'

.PHONY: check-macos test-windows
# Type-checks the binary for macOS. Needs micromamba.
check-macos: setup venv
	$(IN_VENV) tools/scripts/check-macos.sh $(TARGET)/macos

# Windows Python as a worker and in the test kit, under Wine. Needs micromamba.
test-windows: build venv
	$(IN_VENV) tools/windows/test.sh $(TARGET)/windows

# Installs and upgrades the Helm chart on a real API server, without a kubelet. Needs root and micromamba. HELM names another Helm.
.PHONY: check-chart
check-chart:
	tools/scripts/install-conda.sh "$(abspath $(TARGET))/kubernetes" kubernetes-helm=4.2 kubernetes-server=1.34 kubernetes-client=1.34 etcd
	PATH="$(abspath $(TARGET))/kubernetes/bin:$$PATH" tools/packaging/helm/check.sh

# `rekindle:static`: one optimised binary that needs no library, and nothing else. Compiles RocksDB once more.
image: setup
	$(CARGO) rustc --locked --release -p rekindle --bin rekindle -- -C target-feature=+crt-static -C strip=symbols
	install -D $(TARGET)/release/rekindle $(TARGET)/image/rekindle
	docker build -f docker/Dockerfile.static -t rekindle:static $(TARGET)/image

setup:
	@tools/scripts/setup.sh

setup-node:
	@tools/scripts/setup-node.sh

venv:
	@tools/scripts/setup-venv.sh "$(VENV)"

release-venv:
	@tools/scripts/setup-venv.sh "$(RELEASE_VENV)" release
