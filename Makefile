# The few commands of this project. `make help` lists them.
# Daily work, tests and demos share the profile `dev`, in which our own code is not optimized; what is installed or measured is built with
# `release`. Each of the two has one RocksDB library for this machine: see scripts/rocksdb.sh.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

export ROCKSDB_LIB_DIR := $(shell scripts/rocksdb.sh --print)
export ROCKSDB_STATIC := 1
build deb bench pgo: ROCKSDB := --release
build deb bench: export ROCKSDB_LIB_DIR = $(shell scripts/rocksdb.sh --release --print)

# More than there are cores: most tests wait for servers of their own.
export RUST_TEST_THREADS ?= $(shell echo $$(($$(getconf _NPROCESSORS_ONLN) + 3)))

CARGO ?= cargo
# Extra arguments: `make demo ARGS="--quick --seed 7"`, `make test ARGS="-p group-log"`.
ARGS ?=
# Always the same packages: where others are chosen, other features of dependencies are, and half of them are compiled again.
PROGRAMS := --locked --workspace --bins
TARGET_DIR = $(or $(CARGO_TARGET_DIR),target)

.PHONY: help
help: ## List the commands
	@awk -F':.*## ' '/^[a-z-]+:.*## / { printf "  make %-14s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: demo
demo: ready ## Real processes, real MLS groups: a leader's crash, then a network that splits in three and heals; prove the result
	$(CARGO) build $(PROGRAMS)
	$(TARGET_DIR)/debug/concordat-demo $(ARGS)

.PHONY: dev
dev: ready ## Three nodes and a gateway in one process, to try clients on; the programs are in target/debug
	$(CARGO) build $(PROGRAMS)
	$(TARGET_DIR)/debug/mls-gateway dev $(ARGS)

.PHONY: bench
bench: ready ## Measure against etcd and JetStream on this machine; ARGS="peers --quick", ARGS=scale, ARGS=--help
	$(CARGO) build --release --locked -p ordering-service -p mls-gateway -p concordat-bench
	bench/peers/fetch.sh
	$(TARGET_DIR)/release/bench $(or $(ARGS),peers)

.PHONY: demo-mesh
demo-mesh: ready ## Seven gateways whose links come and go, and the proof of what twelve members of a DGroup got; ARGS=--quick
	$(CARGO) build $(PROGRAMS)
	$(TARGET_DIR)/debug/concordat-demo-mesh $(ARGS)

.PHONY: demo-netsplit
demo-netsplit: ready ## Only the second act of the demo: three sites, whose network splits and heals
	$(CARGO) build $(PROGRAMS)
	$(TARGET_DIR)/debug/concordat-demo --act two $(ARGS)

.PHONY: build
build: ready ## Build the programs, optimized: they are in target/release
	$(CARGO) build --release --locked -p ordering-service -p mls-gateway -p mls-client -p concordat-certs $(ARGS)

.PHONY: pgo
pgo: ready ## Build both services by a profile of their work, as releases are: faster, and slow to build. They are in target/pgo
	scripts/pgo.sh

.PHONY: programs
programs: ready ## Build all programs, for tests and demos: they are in target/debug
	$(CARGO) build $(PROGRAMS)

.PHONY: test-programs
test-programs: programs
	$(CARGO) test --locked --workspace --no-run

.PHONY: test
test: ready ## Run all tests, those on real processes included
	$(CARGO) build $(PROGRAMS)
	$(CARGO) test --locked --no-fail-fast $(if $(findstring -p ,$(ARGS)),,--workspace) $(ARGS)
	$(if $(findstring -p ,$(ARGS)),,helm/test.sh)

.PHONY: simulate
simulate: ready ## Clusters on simulated machines, in which things go wrong as a seed says; SEEDS=200, FAST=1 for a night, or one alone: SEED=7
	$(CARGO) build $(if $(FAST),--locked --workspace --bin simulate $(OPTIMIZED),$(PROGRAMS))
	$(TARGET_DIR)/debug/simulate $(if $(SEED),--seed $(SEED) $(if $(WITHOUT),--without $(WITHOUT)),--seeds $(or $(SEEDS),200)) $(ARGS)

# With the code of the servers optimized a seed takes half the time.
OPTIMIZED := $(foreach crate,ordering-service concordat-gateway testbed,--config profile.dev.package.$(crate).opt-level=1 --config profile.dev.package.$(crate).debug=false)

.PHONY: bugs
bugs: ready ## Plant bugs in a copy of the code, and say after how many seeds the simulation finds each; ARGS="vote-forgotten wrong-winner"
	CARGO="$(CARGO)" CARGO_ARGS="$(OPTIMIZED)" testing/simulation/bugs/run $(ARGS)

.PHONY: deb
deb: ready ## Make the Debian package with all programs and the units for systemd; installs cargo-deb if it is missing
	command -v cargo-deb >/dev/null || $(CARGO) install --locked cargo-deb
	$(CARGO) build --release --locked -p ordering-service -p mls-gateway -p mls-client -p concordat-certs
	$(CARGO) deb --no-build --package ordering-service

.PHONY: search
search: ready ## Search the fork rules for about half an hour instead of a minute: 2 million worlds, 100000 random walks of each kind; WORLDS=, WALKS=, SEED=
	CONCORDAT_WORLDS=$(or $(WORLDS),2000000) CONCORDAT_WALKS=$(or $(WALKS),100000) $(if $(SEED),CONCORDAT_SEED=$(SEED)) \
		$(CARGO) test --locked -p group-log --test forks search -- --nocapture

.PHONY: chart
chart: ready ## Check the Helm chart, its alerts and dashboards, and the Dockerfile; installs the tools for it
	$(CARGO) build $(PROGRAMS)
	@scripts/chart-tools.sh >/dev/null
	helm/test.sh --all

.PHONY: lint
lint: ready ## Check with clippy; warnings are errors
	$(CARGO) clippy --locked --workspace --all-targets -- -D warnings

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
