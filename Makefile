# Each target is a few lines that a person could type. `make help` lists them.
SHELL := /bin/bash
CACHE := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/smartswitch
export CARGO_TARGET_DIR ?= $(CACHE)/target
# The tests' Python, cargo-deny, cargo-nextest and helm, which `ops/setup` installs.
export PATH := $(CACHE)/python/bin:$(CACHE)/tools/bin:$(PATH):$(CACHE)/helm/bin
# Most tests wait for other processes for much of their time.
export NEXTEST_TEST_THREADS ?= $(shell echo $$((2 * $$(nproc))))
PREFIX ?= /usr/local
JSON ?=
NAMES ?=
ONLY ?=
MINUTES ?= 30

# The node that `make run`, the demo and the tests share.
FAST := $(CARGO_TARGET_DIR)/fast/smartswitch
# Cargo chooses the features of dependencies by the packages and targets of a command. With `--workspace` and one small test, it chooses
# those of `make test`, which then compiles no crate again.
BUILD := ops/cargo build --profile fast --workspace --bin smartswitch --test example
# For hosts and images that lack the libraries of DPDK.
BUILD_WITHOUT_DPDK := $(BUILD) --no-default-features
BUILD_RELEASE := ops/cargo build --release -p smartswitch
NEXTEST := ops/cargo nextest run --cargo-profile fast --workspace
WITHOUT_ROOT := not (package(cluster-tests) and kind(test)) and not test(/\broot_/)
# The tests do not build the benchmarks, so the lints ask for them.
LINTS := --profile fast --workspace --features cluster-tests/bench
# Fails at any warning, also at one about a manifest.
STRICT_CARGO := env CARGO_BUILD_WARNINGS=deny ops/cargo
CLIPPY := $(STRICT_CARGO) clippy $(LINTS) --all-targets
# The crates of `make quick`. They build fast, and their tests need nothing but a compiler: no protoc for raft, and no clang for RocksDB.
CORES := naming fabric-chunk fabric-content fabric-dataplane fabric-interests fabric-web memcached-bridge hdfs-bridge test-kit
CORES_ARE_LIGHT := ! cargo tree --prefix none $(CORES:%=-p %) | grep -E '^(raft-proto|librocksdb-sys|memcached-kernel|memcached-packet) '
RELEASE := $(CARGO_TARGET_DIR)/release
# Builds the node, and the program of cluster-tests that has the name of the target.
PROGRAMS = $(BUILD_RELEASE) -p cluster-tests --features cluster-tests/bench --bin smartswitch --bin $@
# With SMARTSWITCH_BIN, a benchmark builds only that program, its driver, in this profile. In `fast` it chooses the features of `BUILD`.
DRIVER = fast
OPTIMIZED_DRIVER := $(addprefix --config profile.fast.package.cluster-tests.,opt-level=2 debug-assertions=false)
DRIVER_PACKAGES = $(if $(filter fast,$(DRIVER)),--workspace --test example $(OPTIMIZED_DRIVER),-p cluster-tests)
BUILD_DRIVER = ops/cargo build --profile $(DRIVER) $(DRIVER_PACKAGES) --features cluster-tests/bench --bin $@
BUILD_BENCH = $(if $(SMARTSWITCH_BIN),$(BUILD_DRIVER),$(PROGRAMS))
BENCH_FOLDER = $(if $(SMARTSWITCH_BIN),$(CARGO_TARGET_DIR)/$(DRIVER),$(RELEASE))
BENCH = $(BENCH_FOLDER)/$@ $(if $(JSON),--json $(JSON)) $(ARGS)
# The arguments of a benchmark in Python.
BENCH_ARGUMENTS = $(or $(SMARTSWITCH_BIN),$(RELEASE)/smartswitch) $(ONLY:%=--only %) $(RUNS:%=--runs %) $(if $(JSON),--json $(JSON)) $(ARGS)
# `ops/setup soak` installs h11 and h2 for the differential test.
DIFFERENTIAL := env PYTHONPATH=$(CACHE)/differential/python python3 -B -m cluster-tests.differential

.PHONY: help env build run demo demo-switch top install package package-no-dpdk image hdfs-jar quick test-without-root test test-one test-all test-pci test-debian-13 test-releases test-kube soak check rack fabric lab bench-memswitch bench-memcached bench-directory bench-fabric bench-hits bench-crowds bench-disk-image bench-jobs bench-buckets bench-hdfs bench-racks bench-stream fuzz

# `##@` begins a group, and `##` describes a target. The awk program wraps the descriptions at 80 columns.
help:
	@awk -F ':.*## ' '/^##@ / { print separator substr($$0, 5) ":"; separator = "\n" } \
	  /^[a-z0-9-]+:.*## / { line = sprintf("  %-17s", $$1); count = split($$2, words, " "); \
	    for (i = 1; i <= count; i++) { \
	      if (length(line " " words[i]) > 80) { print line; line = sprintf("%19s", "") } \
	      line = line " " words[i] } \
	    print line }' $(MAKEFILE_LIST)
	@printf '%s\n' '' \
	  'SMARTSWITCH_BIN=FILE makes a target with (*) use that binary, and build no node.' \
	  'A benchmark saves its results with ARGS=--save. All but bench-racks also take' \
	  'JSON=FILE. cluster-tests/results/methods.md has their other options.'

##@ Build and run

build: setup-run ## Build the node for `run`, `demo` and the tests. It includes DPDK if that can be installed.
	@ops/rocksdb --unoptimized >/dev/null
	@if pkg-config --atleast-version=22.11 libdpdk 2>/dev/null; then \
	  ops/step 'Build the node' $(BUILD); \
	else \
	  ops/step 'Build the node without DPDK' $(BUILD_WITHOUT_DPDK); \
	fi

run: build ## Build and run a node: memcached on 127.0.0.1:11211, the folder docs on http://127.0.0.1:9340/.
	@echo 'This is one node. To see three nodes share a download, try: make demo' >&2
	@echo 'This build is hardly optimized. For measurements and production, use: make install' >&2
	$(FAST) run --serve docs

demo: build ## Build as for `run`, start three nodes on this machine, and show that they share one download.
	$(FAST) demo

demo-switch: setup-switch build ## Build as for `run`, and show two racks whose switches answer by name. Needs root, or sudo.
	$(if $(filter 0,$(shell id -u)),,sudo) $(FAST) demo switch

top: build ## Show live rates of the node on this machine.
	$(FAST) top

##@ Install and package

install: setup-build ## Build the program for production and install it to PREFIX (/usr/local).
	$(BUILD_RELEASE)
	install -D -t $(DESTDIR)$(PREFIX)/bin $(CARGO_TARGET_DIR)/release/smartswitch

package: setup-build ## Build smartswitch.deb, the program as a service, for this machine's release of Debian. (*)
	$(if $(SMARTSWITCH_BIN),,$(BUILD_RELEASE))
	ops/package/build $(or $(SMARTSWITCH_BIN),$(RELEASE)/smartswitch) smartswitch.deb

package-no-dpdk: setup-sockets ## Build smartswitch-no-dpdk.deb, which has no packet path. If built on Debian 12, it also installs on Debian 13.
	$(BUILD_RELEASE) --no-default-features
	ops/package/build $(RELEASE)/smartswitch smartswitch-no-dpdk.deb

image: $(if $(SMARTSWITCH_BIN),,setup-sockets) ## Build smartswitch-image.tar, an OCI image for the Helm chart, and its tag in smartswitch-image.tag. Needs no Docker. (*)
	@ops/setup image
	$(if $(SMARTSWITCH_BIN),,$(BUILD_RELEASE) --no-default-features)
	ops/container/build $(or $(SMARTSWITCH_BIN),$(RELEASE)/smartswitch) smartswitch-image.tar

hdfs-jar: ## Build smartswitch-hdfs.jar, with which HDFS clients return to their node after a failure. Needs no Rust.
	@ops/setup jar
	ops/hdfs-jar smartswitch-hdfs.jar

##@ Test

quick: ## Format, and the tests of the cores. Needs only Rust and a C compiler.
	@ops/setup quick
	@ops/claim "$(CARGO_TARGET_DIR)"
	cargo fmt --check
	$(CORES_ARE_LIGHT)
	cargo test --profile quick --quiet --tests $(CORES:%=-p %) -- --skip ::long_

test-without-root: setup-test ## Clippy, and the tests of all crates that need no root.
	$(CLIPPY)
	$(NEXTEST) --tests -E '$(WITHOUT_ROOT)'

test: setup-test build ## All tests but the long ones. Needs root.
	@ops/step 'Build the tests' $(NEXTEST) --tests --no-run
	@ops/step 'Run the tests' $(NEXTEST) --tests

# With `-p` in place of `--workspace`, cargo would choose other features, and build many dependencies again.
test-one: setup-test $(if $(BINARY),build) ## Run the tests with ONLY in their names: those of the test binary BINARY, or else unit tests.
	$(NEXTEST) --ignore-default-filter $(if $(BINARY),--test $(BINARY),--lib) $(ONLY)

test-all: check setup-test-all ## `check`, and all tests at full size, with the long ones: faults, upgrades, big jobs, the code of the benchmarks. Needs root.
	@ops/step 'Run clippy with all features' $(CLIPPY) --all-features
	@ops/step 'Run clippy without DPDK' $(CLIPPY) --no-default-features
	@ops/step 'Check the API documentation' $(STRICT_CARGO) doc $(LINTS) --quiet --no-deps
	@ops/step 'Run its examples' ops/cargo test $(LINTS) --quiet --doc
	@ops/step 'Build the last release' ops/releases
	@FULL_SIZE=1 ops/step 'Run all tests' $(NEXTEST) --tests --features cluster-tests/bench --ignore-default-filter
	@ops/step 'Test the oracle of the differential test' python3 -B -m cluster-tests.differential.test_oracle
	@ops/step 'Run a short differential test' $(DIFFERENTIAL) $(FAST) --requests 2000
	@ops/step "Check the chart's configurations" python3 -B -m cluster-tests.chart $(FAST)
	@ops/step 'Run the package on PCI NICs' python3 -B -m cluster-tests.pci $(FAST)
	@ops/step 'Run the eBPF programs on Linux 6.1' ops/linux-6.1
	@ops/step 'Fuzz the parsers' ops/fuzz 2

test-pci: setup-test-pci ## Run the package on PCI NICs in a virtual machine. ONLY=bond for one check. Needs root. (*)
	$(if $(SMARTSWITCH_BIN),,$(BUILD))
	python3 -B -m cluster-tests.pci $(or $(SMARTSWITCH_BIN),$(FAST)) $(ONLY:%=--only %)

test-debian-13: setup-test-debian-13 ## Build and test in a root of Debian 13, and deploy both packages. A given binary is the one without DPDK. Needs root. (*)
	$(if $(SMARTSWITCH_BIN),,$(BUILD_WITHOUT_DPDK))
	ops/debian-13/test $(or $(SMARTSWITCH_BIN),$(FAST))

test-releases: setup-test ## Run this code beside the last release. ONLY=hdfs for some checks. Needs root. (*)
	$(if $(SMARTSWITCH_BIN),,$(BUILD_WITHOUT_DPDK))
	released=$$(ops/releases) && \
	  python3 -B -m cluster-tests.releases $(ONLY:%=--only %) $(or $(SMARTSWITCH_BIN),$(FAST)) $$released

test-kube: $(if $(SMARTSWITCH_BIN),,setup-sockets) ## Run the chart and its image in a cluster with three kubelets. ONLY=upgrade for one check. Needs root. (*)
	@ops/setup test-kube
	$(if $(SMARTSWITCH_BIN),,$(BUILD_WITHOUT_DPDK))
	python3 -B -m cluster-tests.chart $(or $(SMARTSWITCH_BIN),$(FAST))
	ops/container/build $(or $(SMARTSWITCH_BIN),$(FAST)) $(CACHE)/image/{test,base}.tar
	PATH="$(CACHE)/kube/bin:$(CACHE)/containerd/usr/bin:$$PATH" python3 -B -m cluster-tests.kube $(CACHE)/image/test.tar $(ONLY:%=--only %)

soak: $(if $(SMARTSWITCH_BIN),,setup-test) setup-soak ## Nodes under load and faults for MINUTES=30, then a differential test of REQUESTS=50000. Needs root. (*)
	$(if $(SMARTSWITCH_BIN),,$(BUILD_RELEASE))
	python3 -B -m cluster-tests.soak --minutes $(MINUTES) $(or $(SMARTSWITCH_BIN),$(RELEASE)/smartswitch)
	$(DIFFERENTIAL) --requests $(or $(REQUESTS),50000) $(or $(SMARTSWITCH_BIN),$(RELEASE)/smartswitch)

fuzz: setup-test ## Fuzz every parser for SECONDS_EACH=60, or the one that TARGET names.
	@ops/fuzz $(or $(SECONDS_EACH),60) $(TARGET)

check: setup-check ## Format, the linters of all languages, the Helm chart, licenses and bans.
	@ops/step 'Check the format' cargo fmt --check
	@ops/lint
	@ops/step 'Run clippy' $(CLIPPY)
	$(CORES_ARE_LIGHT)
	@ops/step 'Check licenses and bans' cargo deny --all-features --log-level error check bans licenses
	@ops/step 'Check the Helm chart' python3 -B -m cluster-tests.chart
	@ops/step "Check the README's chart" python3 -B -m ops.performance --check
	@ops/step 'Check the alerts' promtool test rules ops/monitoring/tests.yml

##@ Racks to play in

rack: setup-rack build ## Build one rack with real memcached servers in network namespaces, to play in. Needs root.
	$(BUILD) --bin rack
	$(dir $(FAST))rack

# The programs in cluster-tests/racks import Debian's pymemcache, so Debian's Python runs them.
lab: setup-racks ## Deploy three racks of switches with Ansible, with Hadoop and memcached, to play in. Needs root. (*)
	$(if $(SMARTSWITCH_BIN),,$(BUILD))
	ops/lab/hosts 4 /usr/bin/python3 -B -m cluster-tests.racks.lab $(or $(SMARTSWITCH_BIN),$(FAST))

fabric: setup-test ## Build three racks that share their files, with slow links between them, to play with. Needs root.
	$(PROGRAMS)
	$(RELEASE)/fabric

##@ Benchmarks

bench-memswitch: setup-bench ## Capacity and latency beside testpmd, twemproxy and no middle box. ONLY=defaults for one section. (*)
	$(BUILD_BENCH)
	$(BENCH) $(ONLY:%=--only %)

# These drivers generate the load, so an unoptimized one would be the bottleneck.
bench-memcached bench-directory: DRIVER = release

bench-memcached: setup-bench ## Cost and latency of a middle box for clients over TCP, beside twemproxy. PART=zipf for one part. (*)
	$(BUILD_BENCH)
	$(BENCH) $(if $(PART),--part $(PART))

bench-directory: setup-bench ## The name directory: 10,000 simulated runs, then beside etcd. NAMES=N for a larger one. (*)
	$(BUILD_BENCH) --features cluster-tests/etcd -p directory-simulation --bin simulate-directory
	SEEDS=10000 $(BENCH_FOLDER)/simulate-directory
	$(BENCH) $(if $(NAMES),--names $(NAMES))

bench-fabric: setup-bench ## Files beside nginx, the growth of costs, a crowd beside libtorrent, and pooled disks. ONLY=growth for one case. (*)
	$(if $(SMARTSWITCH_BIN),,$(PROGRAMS))
ifneq ($(ONLY),capacity)
	$(if $(SMARTSWITCH_BIN),$(BUILD_DRIVER))
	$(BENCH) $(patsubst %,--only %,$(filter-out capacity,$(ONLY)))
endif
ifneq ($(filter capacity,$(or $(ONLY),capacity)),)
	python3 -B -m cluster-tests.capacity $(or $(SMARTSWITCH_BIN),$(RELEASE)/smartswitch) $(if $(JSON),--json $(basename $(JSON))-capacity.json) $(filter --save,$(ARGS))
endif

bench-hits: $(if $(SMARTSWITCH_BIN),,setup-bench) ## Hits from memory and disk beside nginx, under a memory limit, with and without TLS. ONLY=zipf, RUNS=3. Needs root. (*)
	$(if $(SMARTSWITCH_BIN),,$(BUILD_RELEASE))
	python3 -B -m cluster-tests.hits $(BENCH_ARGUMENTS)

bench-crowds: $(if $(SMARTSWITCH_BIN),,setup-bench) ## Four racks download a large file with curl, boto3 and hf_transfer, beside nginx. ONLY=boto3, RUNS=3. Needs root. (*)
	$(if $(SMARTSWITCH_BIN),,$(BUILD_RELEASE))
	python3 -B -m cluster-tests.crowds $(BENCH_ARGUMENTS)

bench-disk-image: $(if $(SMARTSWITCH_BIN),,setup-bench) ## qemu-img reads a distant disk image: direct, nginx with slices, and a node. RUNS=3. Needs root. (*)
	$(if $(SMARTSWITCH_BIN),,$(BUILD_RELEASE))
	python3 -B -m cluster-tests.disk_image $(BENCH_ARGUMENTS)

bench-jobs: $(if $(SMARTSWITCH_BIN),,setup-bench) ## Real clients with a distant origin: direct, nginx and nodes. ONLY=pip, RUNS=3. Needs root. (*)
	$(if $(SMARTSWITCH_BIN),,$(BUILD_RELEASE))
	python3 -B -m cluster-tests.jobs $(BENCH_ARGUMENTS)

bench-buckets: $(if $(SMARTSWITCH_BIN),,setup-bench) ## Real readers of a private bucket: direct, a first and a second run. ONLY=s3a, RUNS=3. Needs root. (*)
	$(if $(SMARTSWITCH_BIN),,$(BUILD_RELEASE))
	python3 -B -m cluster-tests.buckets $(BENCH_ARGUMENTS)

bench-hdfs: setup-bench ## Blocks of HDFS from a node beside a DataNode, jobs in three racks, and Parquet queries. ONLY_JOB=1 or ONLY_TABLES=1 for a part. (*)
	$(BUILD_BENCH)
	$(BENCH) $(if $(ONLY_JOB),--only-job) $(if $(ONLY_TABLES),--only-tables)

bench-racks: setup-racks ## The latency of memcached in the racks of `lab`, with and without a Hadoop job, beside a Linux bridge. Needs root. (*)
	$(if $(SMARTSWITCH_BIN),,$(BUILD_RELEASE))
	ops/lab/hosts 3 /usr/bin/python3 -B -m cluster-tests.racks.latency $(or $(SMARTSWITCH_BIN),$(RELEASE)/smartswitch) $(ARGS)

# This driver times predicates in its own process, so their crates are optimized too.
bench-stream: OPTIMIZED_DRIVER += $(foreach crate,stream memchr,$(addprefix --config profile.fast.package.$(crate).,opt-level=3 debug-assertions=false overflow-checks=false codegen-units=1))

bench-stream: setup-bench ## Kafka through nodes beside direct access, and datagram filters beside rsyslog. ONLY=kafka, loads or datagrams for a part. (*)
	$(BUILD_BENCH)
	$(BENCH) $(ONLY:%=--only %)

##@ Other

.PHONY: metrics
metrics: setup-test ## Write docs/metrics.md anew, from what the binary exports. Needs root.
	SMARTSWITCH_WRITE_METRICS=1 $(NEXTEST) --tests -E 'test(/^metrics_page::/)'

env: ## Print the settings for cargo in your own shell, with the optimized RocksDB: eval "$(make env)"
	@rocksdb=$$(ops/rocksdb) && \
	  echo 'export CARGO_TARGET_DIR="$(CARGO_TARGET_DIR)" ROCKSDB_LIB_DIR="'"$$rocksdb"'" ROCKSDB_STATIC=1 PATH="$(CACHE)/python/bin:$(CACHE)/tools/bin:$$PATH"'

# Installs what is missing for a purpose.
setup-%:
	@ops/setup $*
