# Each command does its own set-up. With root and apt it installs Debian packages; elsewhere it
# says what is missing. CONTRIBUTING.md describes the test tiers.

PREFIX ?= /usr/local
MANDIR ?= $(PREFIX)/share/man
TARGET := $(shell rustc -vV 2>/dev/null | sed -n 's/^host: //p')
BIN := target/$(TARGET)/debug
BINARIES := maille maille-controller maille-proxy maille-init
# With the whole workspace and its examples selected, features unify as they do for the tests, and
# nothing is compiled twice.
BUILD := cargo build --workspace --bins --examples
SCRIPTS := .ci/run tests/bench tests/changed tests/fuzz tests/run tests/setup tests/skew-clock \
	tests/peers/fetch tests/peers/guest/build tests/fixtures/record docs/site/build \
	tests/fixtures/record-log tests/peers/http-stacks/curl \
	$(addprefix cli/packaging/,build build-macos common deb dist images images-dev index installers \
		license-report licenses man notes oci pgo publish sbom sysroot)
# tests/setup installs tools there.
TOOLS := PATH="$(CURDIR)/target/tools/bin:$$PATH"
ARCHITECTURES ?= amd64 arm64
DIST ?= target/dist
# The flags are those of tests/peers/fetch, which then reuses the packages that vet has compiled.
GO_VET := CGO_ENABLED=0 go vet -trimpath -gcflags=all=-dwarf=false .

.PHONY: dev test test-changed test-system test-kubernetes test-guest test-all \
	qualify qualify-status binaries build-tests lint lint-release lint-scripts \
	conformance conformance-multicluster demo-kubernetes \
	bench fuzz docs release release-macos install uninstall deb images dist publish \
	license-report version setup setup-system setup-bench
# Ctrl-C must reach `maille dev`, which cleans up.
.NOTPARALLEL:

# Runs a demo mesh. ARGS: options of `maille dev`.
dev: setup
	@$(if $(findstring --envoy,$(ARGS)),tests/setup python && tests/peers/fetch envoy grpc,:)
	@cargo programs
	@$(BIN)/maille dev $(ARGS)

# Needs only cargo.
test: binaries
	@tests/run test core
	@tests/run check

# The unit tests of the changed crates, and their mesh tests. BASE: the commit to compare with.
test-changed: setup
	@tests/changed $(BASE)

# The rest of CI's tests: Envoy, gRPC, partitions and Kubernetes. Needs root and Go.
test-system: setup
	@tests/run test interop generated kubernetes

test-kubernetes: setup
	@tests/run test kubernetes

# The packages and the node mode on a Debian system with systemd and cgroup v2, under QEMU.
test-guest: setup
	@tests/run test guest/packages guest/node-mode

# The units of tests/units.yaml that have not passed on this tree, at full length, for at most
# MINUTES. SHARD: groups or units to run instead of all.
qualify: MINUTES ?= 35
qualify: setup
	@tests/run qualify --minutes=$(MINUTES) $(SHARD)

qualify-status:
	@tests/run status $(SHARD)

# All units, without a time limit.
test-all: setup
	@tests/run qualify --again

binaries: setup
	@$(BUILD)

build-tests: binaries
	@tests/run check

lint: lint-scripts lint-release
	cargo fmt --all --check
	cargo clippy --workspace --all-targets -- -D warnings

# The workflow, and the licences and sources of the dependencies.
lint-release:
	@tests/setup lint
	$(TOOLS) actionlint
	$(TOOLS) cargo-deny --locked check licenses bans sources
	cli/packaging/license-report check

# Updates the checked-in licences of the crates. The first run compiles cargo-about.
license-report:
	@tests/setup license-report
	@cli/packaging/license-report update

# Only the qualification vets the large peers, which take minutes to compile, and has a JDK.
lint-scripts: LARGE := cert-manager network-policies otel-collector
lint-scripts: setup-system
	shellcheck $(SCRIPTS)
	tests/peers/fetch browser
	tests/browser/node_modules/.bin/eslint --config tests/browser/eslint.config.js cli/dashboard/src tests/browser tests/peers/grpc-js tests/peers/node tests/peers/http-stacks
	tests/browser/node_modules/.bin/tsc --project tests/browser
	for each in go-mux http-stacks/go jose porcupine spiffe $(if $(MAILLE_TEST_FULL),$(LARGE)); do \
		(cd tests/peers/$$each && $(GO_VET)) || exit; done
	test -z "$$(gofmt -l tests/peers)"
	tests/peers/fetch django
	target/peers/django-venv/bin/ruff check --no-cache tests/peers/django tests/peers/socket-balancer tests/peers/spiffe-python
	target/peers/django-venv/bin/ruff check --no-cache --extend-select ANN --target-version py315 \
		tests/peers/http-stacks
ifdef MAILLE_TEST_FULL
	tests/peers/fetch http-stacks
	javac -Xlint:all,-classfile,-path -Werror -cp 'target/peers/http-stacks/java/*' \
		-d target/peers/http-stacks/java tests/peers/http-stacks/java/*.java
endif

# Gateway API's conformance suite. ARGS: its options, such as `--run-test=MeshBasic`, or
# `--unmeshed-backends` for only the gateway tests, with backends that have no sidecar, or
# `--node-mode` for only the mesh tests, with the node daemon.
conformance: setup-system
	tests/peers/fetch etcd coredns gateway-api kubernetes conformance
	@$(BUILD) --quiet
	@$(BIN)/examples/conformance $(ARGS)

# The conformance suite of the Multi-Cluster Services API, on two clusters. ARGS: its options, such
# as `--ginkgo.focus=SRV`.
conformance-multicluster: setup-system
	tests/peers/fetch etcd coredns gateway-api kubernetes multicluster
	@$(BUILD) --quiet
	@$(BIN)/examples/conformance-multicluster $(ARGS)

demo-kubernetes: setup-system
	tests/peers/fetch etcd coredns kubernetes
	@$(BUILD) --quiet
	@$(BIN)/examples/demo-kubernetes

bench: setup-bench release
	tests/bench $(ARGS)

# Needs a C++ compiler. ARGS: seconds, then the targets to run instead of all.
fuzz: setup
	tests/fuzz $(or $(ARGS),600)

# The documentation as a site with search, in target/book. Fails on a broken link.
docs:
	@tests/setup docs
	@$(TOOLS) docs/site/build

# Statically linked binaries in target/release-bin. PGO=1 builds a faster proxy, in twice the time.
release:
	@cli/packaging/build target/release-bin

# The CLI for macOS, cross-compiled into target/dist-bin/darwin-ARCHITECTURE.
release-macos: MACOS_ARCHITECTURES ?= $(ARCHITECTURES)
release-macos:
	@tests/setup macos $(MACOS_ARCHITECTURES)
	@for each in $(MACOS_ARCHITECTURES); do \
		cli/packaging/build-macos target/dist-bin/darwin-$$each $$each || exit; done

# Builds only where cargo is on the path, so that `make release && sudo make install` works.
install: $(if $(TARGET),release)
	@test -d target/release-bin || { echo "install: cargo is not on the path; run 'make release' first" >&2; exit 1; }
	install -d "$(DESTDIR)$(PREFIX)/bin"
	install -m 755 $(BINARIES:%=target/release-bin/%) "$(DESTDIR)$(PREFIX)/bin"
	install -D -m 644 target/release-bin/copyright "$(DESTDIR)$(PREFIX)/share/doc/maille/copyright"
	cli/packaging/man "$(DESTDIR)$(MANDIR)" $(BINARIES:%=target/release-bin/%)

uninstall:
	rm -f $(BINARIES:%="$(DESTDIR)$(PREFIX)/bin/%") "$(DESTDIR)$(PREFIX)/share/doc/maille/copyright"
	rm -f "$(DESTDIR)$(MANDIR)"/man1/maille.1.gz "$(DESTDIR)$(MANDIR)"/man[18]/maille-*.[18].gz

deb: release
	@cli/packaging/deb target/release-bin target/deb

# ARGS: the registry and the tag of the images. PROFILE=dev reuses the build of `make dev`, and tags
# the images `dev`. Only the command line sets PROFILE, because other tools export that name.
PROFILE := release
ifeq ($(PROFILE),release)
images: release
	@cli/packaging/images target/release-bin target/images $(ARGS)
else ifeq ($(PROFILE),dev)
images: setup
	@cargo programs
	@cli/packaging/images-dev $(BIN) target/images $(ARGS)
else
images:
	$(error PROFILE is '$(PROFILE)'; use release or dev)
endif

# A whole release in DIST; see docs/guides/release.md. BIN_amd64 and BIN_arm64 name directories
# of binaries to package instead of building them, as do BIN_darwin_amd64 and BIN_darwin_arm64.
dist: export PGO ?= 1
dist: TO_BUILD = $(foreach each,$(ARCHITECTURES),$(if $(BIN_$(each)),,$(each)))
dist: MACOS_TARGETS = $(shell rustup target list --installed 2>/dev/null | \
	sed -n 's/^x86_64-apple-darwin$$/amd64/p; s/^aarch64-apple-darwin$$/arm64/p')
dist: MACOS_GIVEN = $(foreach each,amd64 arm64,$(if $(BIN_darwin_$(each)),$(each)))
dist: MACOS_ARCHITECTURES ?= $(sort $(MACOS_GIVEN) $(filter $(TO_BUILD),$(MACOS_TARGETS)))
dist: MACOS_TO_BUILD = $(filter-out $(MACOS_GIVEN),$(MACOS_ARCHITECTURES))
dist:
	@tests/setup dist $(TO_BUILD)
	@$(if $(MACOS_TO_BUILD),$(MAKE) release-macos MACOS_ARCHITECTURES="$(MACOS_TO_BUILD)")
	@for each in $(TO_BUILD); do cli/packaging/build target/dist-bin/$$each $$each || exit; done
	@$(if $(filter target/dist,$(DIST)),rm -rf target/dist)
	@cli/packaging/dist "$(DIST)" \
		$(foreach each,$(ARCHITECTURES),"$(or $(BIN_$(each)),target/dist-bin/$(each))") \
		$(foreach each,$(MACOS_ARCHITECTURES),"$(or $(BIN_darwin_$(each)),target/dist-bin/darwin-$(each))")

# Pushes the images and charts in DIST to REGISTRY. With KEY, a cosign key, signs them.
publish:
	@test -n "$(REGISTRY)" || { echo "publish: name a registry: make publish REGISTRY=registry.example.com/mesh" >&2; exit 1; }
	@tests/setup publish
	@cli/packaging/publish "$(DIST)" "$(REGISTRY)" "$(KEY)"

version:
	@sh -c '. "$$0" && echo "$$version"' cli/packaging/common

setup:
	@tests/setup

setup-system:
	@tests/setup system

setup-bench:
	@tests/setup bench
