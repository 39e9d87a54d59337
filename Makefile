# Each target is a few lines that a person could type. `make help` lists them.
SHELL := /bin/bash
CACHE := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/smartswitch
export CARGO_TARGET_DIR ?= $(CACHE)/target
export ROCKSDB_LIB_DIR := $(shell ops/rocksdb --where)
export ROCKSDB_STATIC := 1
# cargo-deny, cargo-nextest and helm, which `ops/setup test` installs.
export PATH := $(CACHE)/tools/bin:$(PATH):$(CACHE)/helm/bin
PREFIX ?= /usr/local
JSON ?=
NAMES ?=
ONLY ?=
MINUTES ?= 30

# `make run` serves over kernel sockets, which needs no DPDK.
SMALL := --profile fast -p smartswitch --no-default-features
RUN := cargo run $(SMALL) --
# Lints and tests share a profile and a choice of features, so that each dependency is built once.
TESTS := --cargo-profile fast --workspace
WITHOUT_ROOT := not (package(cluster-tests) and kind(test)) and not test(/\broot_/)
# The tests do not build the benchmarks, so the lints ask for them.
LINTS := --profile fast --workspace --features cluster-tests/bench
# The crates of `make quick`. They build fast, and their tests need nothing but a compiler: no protoc for raft, and no clang for RocksDB.
CORES := naming fabric-chunk fabric-content fabric-dataplane fabric-interests fabric-web memcached-bridge hdfs-bridge test-kit
CORES_ARE_LIGHT := ! cargo tree --prefix none $(CORES:%=-p %) | grep -E '^(raft-proto|librocksdb-sys|memcached-kernel|memcached-packet) '
RELEASE := $(CARGO_TARGET_DIR)/release
# Builds the node, and the program of cluster-tests that has the name of the target.
PROGRAMS = cargo build --release -p smartswitch -p cluster-tests --features cluster-tests/bench --bin smartswitch --bin $@

.PHONY: help env run demo top install package image hdfs-jar quick test-without-root test test-one test-all test-pci test-releases test-kube soak check rack fabric lab bench-memswitch bench-memcached bench-directory bench-fabric bench-seeks bench-jobs bench-hdfs bench-stream fuzz

help: ## List the targets.
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 18

run: setup-run ## Build and run a node: memcached on 127.0.0.1:11211, the folder docs on http://127.0.0.1:9340/.
	cargo build $(SMALL)
	@echo 'This is one node. To see three nodes share a download, try: make demo' >&2
	@echo 'This build is only lightly optimized. For measurements and production, use: make install' >&2
	$(RUN) run --serve docs

demo: setup-run ## Build as for `run`, start three nodes on this machine, and show that they share one download.
	$(RUN) demo

top: setup-run ## Show live rates of the node on this machine.
	$(RUN) top

install: setup-build ## Build the program for production and install it to PREFIX (/usr/local).
	cargo build --release -p smartswitch
	install -D -t $(DESTDIR)$(PREFIX)/bin $(CARGO_TARGET_DIR)/release/smartswitch

package: setup-build ## Build smartswitch.deb for Debian 12: the program as a service.
	cargo build --release -p smartswitch
	ops/package/build $(RELEASE)/smartswitch smartswitch.deb

image: $(if $(SMARTSWITCH_BIN),,setup-run) ## Build smartswitch-image.tar, an OCI image for the Helm chart. Needs no Docker. SMARTSWITCH_BIN=FILE takes that binary.
	@ops/setup image
	$(if $(SMARTSWITCH_BIN),,cargo build --release -p smartswitch --no-default-features)
	ops/container/build $(or $(SMARTSWITCH_BIN),$(RELEASE)/smartswitch) smartswitch-image.tar

hdfs-jar: ## Build smartswitch-hdfs.jar, with which HDFS clients return to their node after a failure. Needs no Rust.
	@ops/setup jar
	ops/hdfs-jar smartswitch-hdfs.jar

quick: ## Format, and the tests of the cores. Needs only Rust and a C compiler.
	@ops/setup quick
	@ops/claim "$(CARGO_TARGET_DIR)"
	cargo fmt --check
	$(CORES_ARE_LIGHT)
	cargo test --profile quick --quiet --tests $(CORES:%=-p %) -- --skip ::long_

test-without-root: setup-test ## Clippy, and the tests of all crates that need no root.
	cargo clippy $(LINTS) --all-targets -- -D warnings
	cargo nextest run $(TESTS) -E '$(WITHOUT_ROOT)'

test: check ## Everything that a change must pass: `check`, and all tests but the long ones. Needs root.
	cargo nextest run $(TESTS)

# With `-p` in place of `--workspace`, cargo would choose other features, and build many dependencies again.
test-one: setup-test ## Run the tests with ONLY in their names: those of the test binary BINARY, or else unit tests.
	cargo nextest run $(TESTS) --ignore-default-filter $(if $(BINARY),--test $(BINARY),--lib) $(ONLY)

test-all: check ## The same with the long tests: faults, upgrades, big jobs, the code of the benchmarks. Needs root.
	@ops/setup test-all
	cargo clippy $(LINTS) --all-targets --all-features -- -D warnings
	cargo clippy $(LINTS) --all-targets --no-default-features -- -D warnings
	RUSTDOCFLAGS="-D warnings" cargo doc $(LINTS) --quiet --no-deps
	cargo test --profile fast --quiet --workspace --features cluster-tests/bench --doc
	cargo nextest run $(TESTS) --features cluster-tests/bench --ignore-default-filter
	python3 -B cluster-tests/chart $(CARGO_TARGET_DIR)/fast/smartswitch
	python3 -B cluster-tests/pci $(CARGO_TARGET_DIR)/fast/smartswitch
	ops/linux-6.1
	ops/fuzz 2

test-pci: setup-test-pci ## Run the package on PCI NICs in a virtual machine. ONLY=bond for one check; SMARTSWITCH_BIN=FILE takes that binary. Needs root.
	$(if $(SMARTSWITCH_BIN),,cargo build --profile fast -p smartswitch)
	python3 -B cluster-tests/pci $(or $(SMARTSWITCH_BIN),$(CARGO_TARGET_DIR)/fast/smartswitch) $(ONLY:%=--only %)

test-releases: setup-test ## Run this code beside the last release. RELEASES=all for each release; ONLY=hdfs for some checks. Needs root.
	$(if $(SMARTSWITCH_BIN),,cargo build $(SMALL))
	released=$$(ops/releases $(RELEASES)) && \
	  python3 -B cluster-tests/releases $(ONLY:%=--only %) $(or $(SMARTSWITCH_BIN),$(CARGO_TARGET_DIR)/fast/smartswitch) $$released

test-kube: $(if $(SMARTSWITCH_BIN),,setup-run) ## Run the chart and its image in a cluster with three kubelets. ONLY=upgrade for one check; SMARTSWITCH_BIN=FILE takes that binary. Needs root.
	@ops/setup test-kube
	$(if $(SMARTSWITCH_BIN),,cargo build $(SMALL))
	python3 -B cluster-tests/chart $(or $(SMARTSWITCH_BIN),$(CARGO_TARGET_DIR)/fast/smartswitch)
	ops/container/build $(or $(SMARTSWITCH_BIN),$(CARGO_TARGET_DIR)/fast/smartswitch) $(CACHE)/image/{test,base}.tar
	PATH="$(CACHE)/kube/bin:$$PATH" python3 -B cluster-tests/kube $(CACHE)/image/test.tar $(ONLY:%=--only %)

soak: $(if $(SMARTSWITCH_BIN),,setup-test) ## Three nodes under load and faults for MINUTES=30. SMARTSWITCH_BIN=FILE takes that binary, and builds none. Needs root.
	$(if $(SMARTSWITCH_BIN),,cargo build --release -p smartswitch)
	python3 -B cluster-tests/soak --minutes $(MINUTES) $(or $(SMARTSWITCH_BIN),$(RELEASE)/smartswitch)

check: setup-test ## Format, the linters of all languages, the Helm chart, licenses and bans.
	cargo fmt --check
	ops/lint
	cargo clippy $(LINTS) --all-targets -- -D warnings
	$(CORES_ARE_LIGHT)
	cargo deny --all-features --log-level error check bans licenses
	python3 -B cluster-tests/chart
	promtool test rules ops/monitoring/tests.yml
	cd ops/ansible && ansible-lint --offline --profile production -q

rack: setup-test ## Build one rack in network namespaces that a person can play in. Needs root.
	$(PROGRAMS)
	$(RELEASE)/rack

lab: setup-lab ## Deploy three racks with Ansible, to Debian hosts on this machine that a person can play with. Needs root.
	cargo build --profile fast -p smartswitch --no-default-features
	ops/lab/hosts 3 ops/lab/play $(CARGO_TARGET_DIR)/fast/smartswitch

fabric: setup-test ## Build three racks that share their files, with slow links between them, to play with. Needs root.
	$(PROGRAMS)
	$(RELEASE)/fabric

bench-memswitch: setup-bench ## Capacity and latency beside testpmd, twemproxy and no middle box. JSON=FILE for scripts.
	$(PROGRAMS)
	$(RELEASE)/bench-memswitch $(if $(JSON),--json $(JSON))

bench-memcached: setup-bench ## Cost and latency of a middle box for clients over TCP, beside twemproxy. JSON=FILE for scripts; PART=zipf for one part.
	$(PROGRAMS)
	$(RELEASE)/bench-memcached $(if $(JSON),--json $(JSON)) $(if $(PART),--part $(PART))

bench-directory: setup-bench ## The name directory: 10,000 simulated runs, then beside etcd. JSON=FILE for scripts; NAMES=N for a larger one.
	$(PROGRAMS) --features cluster-tests/etcd -p directory-simulation --bin simulate-directory
	SEEDS=10000 $(RELEASE)/simulate-directory
	$(RELEASE)/bench-directory $(if $(JSON),--json $(JSON)) $(if $(NAMES),--names $(NAMES))

bench-fabric: setup-bench ## Files from a node beside nginx, a crowd of racks beside libtorrent, and pooled disks. JSON=FILE for scripts; ONLY=crowd or ONLY=capacity for one case.
	$(PROGRAMS)
ifneq ($(ONLY),capacity)
	$(RELEASE)/bench-fabric $(if $(JSON),--json $(JSON)) $(patsubst %,--only %,$(filter-out capacity,$(ONLY)))
endif
ifneq ($(filter capacity,$(or $(ONLY),capacity)),)
	python3 -B cluster-tests/capacity $(or $(SMARTSWITCH_BIN),$(RELEASE)/smartswitch) $(if $(JSON),--json $(basename $(JSON))-capacity.json)
endif

bench-seeks: setup-test ## The origin's bytes for clients that leave a range early, beside direct access.
	cargo build --release -p smartswitch
	python3 -B cluster-tests/seeks.py $(RELEASE)/smartswitch

bench-jobs: $(if $(SMARTSWITCH_BIN),,setup-bench) ## Real clients with a distant origin: direct, nginx and nodes. ONLY=pip, RUNS=3, JSON=FILE; SMARTSWITCH_BIN=FILE builds nothing. Needs root.
	$(if $(SMARTSWITCH_BIN),,cargo build --release -p smartswitch)
	python3 -B cluster-tests/jobs $(or $(SMARTSWITCH_BIN),$(RELEASE)/smartswitch) $(ONLY:%=--only %) $(RUNS:%=--runs %) $(if $(JSON),--json $(JSON))

bench-hdfs: setup-bench ## Blocks of HDFS from a node beside a DataNode, and jobs in three racks. ONLY_JOB=1 for the job alone, JSON=FILE for scripts.
	$(PROGRAMS)
	$(RELEASE)/bench-hdfs $(if $(ONLY_JOB),--only-job) $(if $(JSON),--json $(JSON))

bench-stream: setup-bench ## Kafka through nodes beside direct access, and the bytes between racks. JSON=FILE for scripts.
	$(PROGRAMS)
	$(RELEASE)/bench-stream $(if $(JSON),--json $(JSON))

.PHONY: metrics
metrics: setup-test ## Write docs/metrics.md anew, from what the binary exports. Needs root.
	SMARTSWITCH_WRITE_METRICS=1 cargo nextest run $(TESTS) -E 'test(/^metrics_page::/)'

env: ## Print the settings for cargo in your own shell: eval "$(make env)"
	@echo 'export CARGO_TARGET_DIR="$(CARGO_TARGET_DIR)" ROCKSDB_LIB_DIR="$(ROCKSDB_LIB_DIR)" ROCKSDB_STATIC=1 PATH="$(CACHE)/tools/bin:$$PATH"'

fuzz: setup-test ## Fuzz every parser for SECONDS_EACH=60, or the one that TARGET names.
	@ops/fuzz $(or $(SECONDS_EACH),60) $(TARGET)

# Installs what is missing to run, build, test or bench, and prepares the build.
setup-%:
	@ops/setup $*
	@ops/claim "$(CARGO_TARGET_DIR)"
	@ops/rocksdb >/dev/null
