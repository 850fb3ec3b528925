# The few commands of this project. `make help` lists them.
# Daily work, tests and demos share the profile `dev`, which compiles quickly; what is installed or measured is built with
# `release`. Each of the two has one RocksDB library for this machine: see scripts/rocksdb.sh.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

export ROCKSDB_LIB_DIR := $(shell scripts/rocksdb.sh --print)
export ROCKSDB_STATIC := 1
# Of `make deb` and `make install-check`.
PROFILE ?= release
build bench pgo: ROCKSDB := --release
deb: ROCKSDB := $(if $(filter dev,$(PROFILE)),,--release)
build deb bench: export ROCKSDB_LIB_DIR = $(shell scripts/rocksdb.sh $(ROCKSDB) --print)

CARGO ?= cargo
PREFIX ?= $(or $(CARGO_HOME),$(HOME)/.cargo)
# Extra arguments: `make demo ARGS="--quick --seed 7"`, `make test ARGS="-p group-log"`.
ARGS ?=
# Always the same packages: where others are chosen, other features of dependencies are, and half of them are compiled again.
BUILD = $(CARGO) build --locked --workspace $(if $(QUICK),$(UNOPTIMIZED))
SERVERS := --bin ordering-service --bin mls-gateway --bin mls-client --bin concordat-certs
TARGET_DIR = $(or $(CARGO_TARGET_DIR),target)
# Optimizing the servers saves the whole suite more time than it takes. It does not pay for a first demo, or for one test after an edit in a server.
export UNOPTIMIZED := $(foreach crate,ordering-service concordat-gateway,--config profile.dev.package.$(crate).opt-level=0)
FIRST_RUN = $(if $(wildcard $(TARGET_DIR)/debug/simulate),,$(UNOPTIMIZED))
test test-programs references upgrade-check: export RUSTC_WRAPPER ?= $(CURDIR)/scripts/rustc-for-tests.sh

.PHONY: help
help: ## List the commands
	@awk -F':.*## ' '/^[a-z-]+:.*## / { printf "  make %-15s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: demo
demo: ready ## Real processes and MLS groups, with TLS and tokens: a leader's crash, a partition that heals, a voyage; prove the result
	$(BUILD) $(FIRST_RUN) $(SERVERS) --bin concordat-demo
	$(TARGET_DIR)/debug/concordat-demo $(ARGS)

.PHONY: dev
dev: ready ## Three nodes and a gateway in one process, to try clients on, with a page for browsers; the programs are in target/debug
	$(BUILD) $(FIRST_RUN) $(SERVERS) --bin concordat-echo
	@$(MAKE) --no-print-directory page || echo "Going on without the page."
	$(TARGET_DIR)/debug/mls-gateway dev $(ARGS)

.PHONY: page
page: ## Build the page of `mls-gateway dev`, with the client in WebAssembly; needs Node.js 26, and installs Rust's target and clang
	cd sdk/typescript && { [ node_modules/.package-lock.json -nt package-lock.json ] || npm ci --no-audit --no-fund; } && npm run --silent page

.PHONY: bench
bench: ready ## Measure against etcd and JetStream on this machine; ARGS="peers --quick", ARGS=scale, ARGS=costs, ARGS=--help
	$(CARGO) build --release --locked -p ordering-service -p mls-gateway -p mls-client -p concordat-bench
	bench/peers/fetch.sh
	$(TARGET_DIR)/release/bench $(or $(ARGS),peers)

.PHONY: demo-mesh
demo-mesh: ready ## Seven gateways whose links come and go, and the proof of what twelve members of a DGroup got; ARGS=--quick
	$(BUILD) $(FIRST_RUN) $(SERVERS) --bin concordat-demo-mesh
	$(TARGET_DIR)/debug/concordat-demo-mesh $(ARGS)

.PHONY: demo-netsplit
demo-netsplit: ready ## Only the second act of the demo: three sites, whose network splits and heals
	$(BUILD) $(FIRST_RUN) $(SERVERS) --bin concordat-demo
	$(TARGET_DIR)/debug/concordat-demo --act two $(ARGS)

.PHONY: demo-regions
demo-regions: ready ## A region joins a running cluster, keeps giving final answers while it is cut off, and is moved and retired; prove the result; ARGS=--quick
	$(BUILD) $(FIRST_RUN) $(SERVERS) --bin concordat-demo
	$(TARGET_DIR)/debug/concordat-demo --act regions $(ARGS)

.PHONY: build
build: ready ## Build the programs, optimized: they are in target/release
	$(CARGO) build --release --locked -p ordering-service -p mls-gateway -p mls-client -p concordat-certs $(ARGS)

.PHONY: install
install: build ## Build the four programs, and copy them to PREFIX/bin, by default where cargo installs
	mkdir -p "$(PREFIX)/bin"
	install $(addprefix $(TARGET_DIR)/release/,$(filter-out --bin,$(SERVERS))) "$(PREFIX)/bin"

.PHONY: pgo
pgo: ready ## Build both services by a profile of their work, as releases are: faster, and slow to build. They are in target/pgo
	scripts/pgo.sh

.PHONY: programs
programs: ready ## Build all programs and the library for apps, for tests and demos: they are in target/debug
	$(BUILD) --bins --lib

.PHONY: test-programs
test-programs: ready
	$(CARGO) test --locked --workspace --tests --no-run

.PHONY: test
test: ready ## Run the Rust tests, those on real processes included, and check the chart; SLOW=1 adds the slowest, QUICK=1 compiles the servers sooner
	@CARGO="$(CARGO)" scripts/test.sh $(ARGS)

.PHONY: features
features: ready ## Compile the feature sets that apps use, each without the rest of the workspace
	$(CARGO) check --locked -p service-kit --no-default-features
	$(CARGO) check --locked -p mls-client --no-default-features
	$(CARGO) check --locked -p concordat-apps

.PHONY: references
references: programs ## Generate the pages on the gRPC API, the settings and the errors, and the TypeScript types of the client
	CONCORDAT_WRITE_REFERENCES=1 $(CARGO) test --locked --workspace --lib --test processes references::

.PHONY: nightly
nightly: ## The checks that are too slow for every change, the most overdue first; all take many hours; MINUTES=60, ARGS="demo fuzz", ARGS=--status
	@scripts/nightly.py $(if $(MINUTES),--minutes $(MINUTES)) $(ARGS)

.PHONY: packages
packages: programs ## Make the packages for TypeScript, Python, Kotlin and Swift, and run all their tests, with those for phones
	CONCORDAT_BIN=$(abspath $(TARGET_DIR))/debug sdk/test.sh

.PHONY: phone-targets
phone-targets: ## Check that the Rust compiles for Android and iOS, without the NDK or Xcode
	scripts/check-phone-targets.sh

.PHONY: kubernetes
kubernetes: $(if $(KUBERNETES_SCRIPTS),programs) ## The whole life of a release on a Kubernetes of its own: kind, or that of KUBERNETES_SCRIPTS; ARGS=quick
	helm/e2e/here $(TARGET_DIR)/debug $(or $(ARGS),all)

.PHONY: install-check
install-check: ## Install from git and from every package, outside the checkout, and talk through each; PROFILE=dev, ARGS="programs crate"
	@scripts/doctor.sh
	PROFILE=$(PROFILE) scripts/install-check.sh $(ARGS)

.PHONY: fuzz
fuzz: ready ## Fuzz the parsers with libFuzzer, under a cap on memory; `make test` runs the same targets briefly
	testing/fuzz/run $(ARGS)

.PHONY: compatibility
compatibility: ## Compare the public APIs with those of the last release; ARGS="proto rust typescript python kotlin swift"
	scripts/compatibility/run $(ARGS)

.PHONY: upgrade-check
upgrade-check: ready ## A rolling upgrade from each commit in .config/last-release, under load and with its clients. From then on `make test` has the first, too
	for old in $${CONCORDAT_OLD_BIN_DIR:-$$(scripts/last-release.sh upgrades)}; do \
		[[ -n $${CONCORDAT_OLD_BIN_DIR:-} ]] || old=$$(RELEASE_COMMIT=$$old scripts/old-programs.sh); \
		CONCORDAT_OLD_BIN_DIR=$$old CARGO="$(CARGO)" scripts/test.sh --test processes a_rolling_upgrade a_released_client; \
	done

.PHONY: simulate
simulate: ready ## Clusters on simulated machines, in which things go wrong as a seed says; SEEDS=200, or one alone: SEED=7
	$(BUILD) --bin simulate
	$(TARGET_DIR)/debug/simulate $(if $(SEED),--seed $(SEED) $(if $(WITHOUT),--without $(WITHOUT)),--seeds $(or $(SEEDS),200)) $(ARGS)

.PHONY: bugs
bugs: ready ## Plant bugs in a copy of the code, and say after how many seeds the simulation finds each; ARGS="vote-forgotten wrong-winner"
	CARGO="$(CARGO)" testing/simulation/bugs/run $(ARGS)

.PHONY: timeline-bugs
timeline-bugs: ready ## The same for the model test of the timeline; ARGS="removed-member-counts"
	CARGO="$(CARGO)" testing/simulation/bugs/timeline/run $(ARGS)

.PHONY: deb
deb: ready ## Make the Debian package with all programs and the units for systemd; installs cargo-deb if it is missing
	command -v cargo-deb >/dev/null || $(CARGO) install --locked cargo-deb
	$(CARGO) build --profile $(PROFILE) --locked -p ordering-service -p mls-gateway -p mls-client -p concordat-certs
	$(CARGO) deb --profile $(PROFILE) --no-build --package ordering-service $(ARGS)

.PHONY: search
search: ready ## Search the rules of forks, membership and merges more deeply, for one or two hours; ARGS="worlds walks membership merges", WORLDS=, WALKS=, SEED=, DEPTH=
	export CONCORDAT_WORLDS=$(or $(WORLDS),2000000) CONCORDAT_WALKS=$(or $(WALKS),100000) CONCORDAT_MEMBERSHIP_DEPTH=$(or $(DEPTH),4) \
		$(if $(SEED),CONCORDAT_SEED=$(SEED)); \
	for part in $(or $(ARGS),worlds walks membership merges); do \
		case $$part in \
			worlds) tests="forks -- search::every_world" ;; \
			walks) tests="forks -- search:: --skip search::every_world" ;; \
			membership) tests="membership -- search:: --skip merge::" ;; \
			merges) tests="membership -- merge::search merge::repairs" ;; \
			*) echo "$$part is none of worlds, walks, membership, merges" >&2; exit 2 ;; \
		esac; \
		$(CARGO) test --locked --workspace --test $$tests --nocapture; \
	done

.PHONY: chart
chart: ready ## Check the Helm chart, its alerts and dashboards, and the Dockerfile; installs the tools for it
	$(BUILD) $(SERVERS)
	helm/test.sh --all

.PHONY: lint
lint: ready ## Check with clippy; warnings are errors
	$(CARGO) clippy --locked --workspace --all-targets -- -D warnings

.PHONY: lint-web
lint-web: ## The same for what is compiled to WebAssembly only
	sdk/web/build.sh --lint

.PHONY: lint-docs
lint-docs: ## Check the manual's links, snippets and table of outages, and that the changelog names the last release
	scripts/check-docs.py
	scripts/check-outages.py
	scripts/snippets.py --check
	scripts/last-release.sh check

.PHONY: api-docs
api-docs: ## Generate the API reference of each client library, in target/api-docs
	scripts/api-docs.sh

.PHONY: fmt
fmt: ## Format the code
	$(CARGO) fmt --all

.PHONY: fmt-check
fmt-check: ## Check the format without changing anything
	$(CARGO) fmt --all --check

.PHONY: doctor
doctor: ## Install or name what this machine lacks for building
	@scripts/doctor.sh

.PHONY: rocksdb
rocksdb: ## Compile RocksDB once for this machine, if that has not been done
	@scripts/rocksdb.sh >/dev/null

# What everything that compiles needs.
.PHONY: ready
ready:
	@scripts/doctor.sh
	@scripts/rocksdb.sh $(ROCKSDB) >/dev/null
