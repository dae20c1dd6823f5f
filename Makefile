# Maille's commands. `make dev` shows the mesh, `make test` proves it, `make bench` measures it, `make release` builds what is shipped,
# `make deb` Debian packages of it, `make images` images for Kubernetes, `make conformance` asks Gateway API's own suite.
# Each does its own set-up: Debian packages where root and apt are there; elsewhere it says plainly what is missing.

TARGET := $(shell rustc -vV 2>/dev/null | sed -n 's/^host: //p')
BIN := target/$(TARGET)/debug
RELEASE := target/$(TARGET)/release
BINARIES := maille maille-controller maille-proxy maille-init
# The whole workspace is always selected, so that every command unifies features alike and nothing compiles twice.
BUILD := cargo build --workspace --bins
# What tests are compiled with, too: with the examples, the same features hold for both, and nothing is compiled again for the tests.
BUILD_TESTED := $(BUILD) --examples
# The controller of the next feature level, which `tests/upgrades` needs. Cargo gives it the other one's name, so it is set aside.
# It has little to do, and is not optimised.
BUILD_NEXT := cargo build --workspace --profile test --bin maille-controller --examples --features maille-controller/next-level
NEXT := $(BIN)/maille-controller-next

# Whom the tests need beside our own programs.
PEERS := envoy grpc grpc-go etcd coredns gateway-api helm kubernetes

.PHONY: dev demo-kubernetes peers test test-kubernetes conformance bench release order deb images setup lint
# Ctrl-C must reach `maille dev`, which cleans up; make itself adds nothing.
.NOTPARALLEL:

dev: setup
	@$(if $(findstring --envoy,$(ARGS)),tests/peers/fetch envoy grpc,:)
	@$(BUILD_TESTED) --quiet
	@$(BIN)/maille dev $(ARGS)

demo-kubernetes: setup
	tests/peers/fetch etcd coredns kubernetes
	@$(BUILD_TESTED) --quiet
	@$(BIN)/examples/demo-kubernetes

peers: setup
	@tests/peers/fetch $(PEERS)

# Go builds the peers beside cargo, which is to have all of its work meanwhile, and beside the first tests: `tests/run` waits for them where it needs them.
# With `--lib` and `--test '*'`: no `main.rs` and no documentation holds a test, and to find that out, cargo would compile and link each of them once more.
test: setup
	@tests/peers/fetch $(PEERS) & peers=$$!; \
	{ $(BUILD_NEXT) && cp -f $(BIN)/maille-controller $(NEXT) && $(BUILD_TESTED) && \
	cargo test --workspace --lib --no-run && cargo test --workspace --profile dev --test '*' --no-run; } || { kill $$peers; exit 1; }
	@NEXT_CONTROLLER=$(CURDIR)/$(NEXT) tests/run $(PEERS)

# The part of it that needs a Kubernetes.
test-kubernetes: setup
	tests/peers/fetch envoy etcd coredns gateway-api helm kubernetes
	$(BUILD_TESTED)
	cargo test --workspace --test kubernetes

# ARGS: the suite's own, as `--run-test=MeshBasic`.
conformance: setup
	tests/peers/fetch etcd coredns gateway-api kubernetes conformance
	@$(BUILD_TESTED) --quiet
	@$(BIN)/examples/conformance $(ARGS)

bench: setup release
	tests/bench $(ARGS)

release:
	cargo build --workspace --release $(BINARIES:%=--bin %)
	@mkdir -p target/release-bin && cd $(RELEASE) && cp $(BINARIES) $(CURDIR)/target/release-bin/
	@ls -l target/release-bin

# Where `make bench ARGS=kubernetes` shows that an idle sidecar maps more of its program than it did.
order: release
	tests/order

deb: release
	@cli/packaging/deb target/release-bin target/deb

# ARGS: the registry that stands before their names, and the tag.
images: release
	@cli/packaging/images target/release-bin target/images $(ARGS)

lint:
	cargo fmt --all --check
	cargo clippy --workspace --all-targets -- -D warnings

setup:
	@tests/setup
