# One command each. `make` alone lists them.

CARGO ?= qualification/cargo.sh
PREFIX ?= /usr
DESTDIR ?=
TARGET = $(or $(CARGO_TARGET_DIR),target)
BUILT = $(TARGET)$(CARGO_BUILD_TARGET:%=/%)
QUALIFICATION = $(TARGET)/debug/lucia-qualification
# There are no examples, but the option gives dependencies the features that they have in tests, so both share one build.
BUILD_DEBUG = $(CARGO) build --workspace --bins --examples
DEMO_PROGRAMS = lucia-controller lucia-enrollment-worker lucia-connector lucia-node-agent luciactl lucia-qualification
DENY = PATH="$(CURDIR)/target/tools/bin:$$PATH" $(CARGO) deny
# Packs relocations, folds identical functions and drops unwind tables, which saves every node disk and memory. Only the linker for amd64 can.
SMALL_LINK = $(if $(filter x86_64%,$(or $(CARGO_BUILD_TARGET),$(shell uname -m))),-Clink-arg=-zpack-relative-relocs -Clink-arg=-Xlinker -Clink-arg=--icf=all -Clink-arg=-T$(CURDIR)/debian/no-unwind-tables.ld)

.PHONY: help setup demo test test-system soak qualify-setup qualify interop lint advisories build bench fuzz invert mutants lines install uninstall packages check-packages image macos check-version release check-release pictures

help: ## list the commands
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "make %-14s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

setup: ## install what the system tests need, and create the test nodes' file systems; safe to repeat
	@tests/setup.sh

demo: ## run the README's first block on real nodes, then a fleet with its page; SHOW=list names the scenes; ONCE=1 drives the page in a headless browser and exits
ifeq ($(SHOW),list)
	@qualification/scenes.sh
else
	@$(if $(SHOW),qualification/scenes.sh "$(SHOW)")
	@SHOW="$(SHOW)" tests/setup.sh demo $(if $(filter-out 0,$(ONCE)),once)
	$(if $(SHOW),$(BUILD_DEBUG),$(BUILD_DEBUG:--bins=$(DEMO_PROGRAMS:%=--bin %)))
	@$(QUALIFICATION) demo $(if $(SHOW),--show "$(SHOW)") $(if $(filter-out 0,$(ONCE)),--once)
endif

pictures: ## renew the screenshots in docs/pictures, light and dark, from the demo and a simulated fleet
	@tests/setup.sh demo once
	$(BUILD_DEBUG)
	@$(QUALIFICATION) demo --no-quickstart --once
	install -m 0644 -t docs/pictures $(foreach name,waiting order,target/demo/page/$(name).png target/demo/page/$(name)-dark.png)
	LUCIA_PICTURES=1 tests/run-tests.sh soak a_laptop_screen
	install -m 0644 -t docs/pictures $(foreach name,fleet server,target/page/$(name).png target/page/$(name)-dark.png)

test: ## run the tests that need only Rust and a C compiler; ends with `N passed, N failed`; FILTER=name picks tests
	@tests/run-tests.sh test "$(FILTER)"

test-system: setup ## as root, run the other tests, on real machines, servers and a browser; FILTER=name picks tests
	@tests/run-tests.sh system "$(FILTER)"

soak: ## run all tests with their full round counts, on both Debian suites, and each benchmark at a tiny size; FILTER=name picks tests
	@tests/setup.sh soak
	@tests/run-tests.sh soak "$(FILTER)"

qualify-setup: setup ## install QEMU, and prepare a new or empty directory for make qualify: FIXTURE=DIR
	$(BUILD_DEBUG)
	@qualification/qemu-setup.sh "$(or $(FIXTURE),$(error name a new or empty directory: make qualify-setup FIXTURE=DIR))"

qualify: ## install, reset, clone and break virtual machines: FIXTURE=DIR; ONLY=clone picks steps, SEED=N repeats random moments
	$(BUILD_DEBUG)
	@$(QUALIFICATION) qualify "$(or $(FIXTURE),$(error name the directory from make qualify-setup: make qualify FIXTURE=DIR))" $(ONLY:%=--only %) $(SEED:%=--seed %) $(JOBS:%=--jobs %)

interop: ## run Janus's example scripts for first contact against our machines: DIR=where they are
	@tests/setup.sh interop
	INTEROP_DIR="$(abspath $(or $(DIR),$(error name the directory with the scripts: make interop DIR=PATH)))" \
	  tests/run-tests.sh opt_in opt_in::interop

lint: ## check formatting and dependencies, and run Clippy, rustdoc and shellcheck
	@tests/setup.sh lint
	$(CARGO) fmt --all --check
	shellcheck controller/ctl/src/ssh/*.sh qualification/*.sh tests/*.sh tests/*/*.sh docs/examples/*.sh systemd/run-provisioning-helper .ci/* debian/*.sh debian/*.p*inst debian/*.p*rm debian/add-repository debian/tests/site debian/tests/agent
	$(DENY) check bans licenses sources
	$(CARGO) clippy --workspace --all-targets -- -D warnings
	$(CARGO) clippy --workspace --test bench --test store-release -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --workspace --lib --bin luciactl --examples --no-deps --document-private-items

advisories: ## check the dependencies against the RustSec database; needs the internet
	@tests/setup.sh lint
	$(DENY) check advisories

bench: build ## run the default benchmarks and compare each with its goal; QUICK=1 runs a fifth of the size, ONLY=waiting,agent picks groups
	$(CARGO) build --release -p lucia-qualification
	@install -t "$(TARGET)/programs" "$(TARGET)/release/lucia-qualification"
	$(CARGO) bench --quiet -p lucia-tests --bench figures -- $(if $(filter-out 0,$(QUICK)),--quick) $(if $(ONLY),--only $(ONLY))

fuzz: ## run libFuzzer on one target, starting from its seeds: TARGET=csr SECONDS=900
	@tests/fuzz/run.sh "$(TARGET)" "$(or $(SECONDS),60)"

invert: setup ## disable each check in tests/inversions.txt, in a copy, and expect its test to fail; FILTER=text picks rows
	@tests/invert.sh "$(FILTER)"

mutants: ## run mutation tests on some files: FILES="proto/src/pki/csr.rs worker/src/decide.rs"
	@tests/mutants.sh $(or $(FILES),$(error name the files: make mutants FILES="proto/src/pki/csr.rs"))

lines: ## count the programs' lines of code, by crate
	@tests/lines.sh

build: ## build the programs for release, into target/programs; needs only Rust and a C compiler
	$(CARGO) build --locked --release -p lucia-controller -p lucia-worker -p luciactl -p lucia-connector
	$(CARGO) rustc --locked --profile agent -p lucia-agent --bin lucia-node-agent -- $(SMALL_LINK)
	$(CARGO) rustc --locked --profile agent -p lucia-contact --bin lucia-node-contact -- $(SMALL_LINK)
	$(CARGO) rustc --locked --profile agent -p lucia-provision --bin lucia-node-provision -- $(SMALL_LINK)
	@install -D -t "$(TARGET)/programs" $(addprefix $(BUILT)/release/,lucia-controller lucia-enrollment-worker luciactl lucia-connector) $(addprefix $(BUILT)/agent/,lucia-node-agent lucia-node-contact lucia-node-provision)

install: ## install what `make build` built, without packages: make install DESTDIR=/tmp/x PREFIX=/usr
	@debian/install.sh "$(TARGET)/programs" "$(DESTDIR)" "$(PREFIX)"
	@echo 'Next: systemd-sysusers && systemd-tmpfiles --create && systemctl daemon-reload'
	@echo 'On a node also: $(PREFIX)/lib/lucia/package/lucia-node-agent adopt $(PREFIX)/lib/lucia/package && systemctl enable lucia-node-agent lucia-agent-watch'

uninstall: ## undo `make install`, keeping settings and state
	@debian/uninstall.sh "$(DESTDIR)" "$(PREFIX)"

packages: ## build Debian packages and a signed apt repository, into target/packages; ARCH="amd64 arm64" builds both, KEY=FINGERPRINT signs with your GnuPG key
	@KEY="$(KEY)" debian/packages.sh release $(ARCH)

image: ## the controller's container image, from target/packages into target/lucia-controller.tar
	@debian/image.sh target/packages target/lucia-controller.tar

check-packages: setup ## run the slow checks on target/packages; CHECKS="size copyright lintian arm64 lifecycle power rebuild" picks some
	@debian/packages-check.sh $(CHECKS)

macos: ## cross-compile luciactl for Apple silicon, into target/macos
	@debian/macos.sh

check-version: ## check that a tag matches Cargo.toml and debian/changelog: TAG=v1.2.3
	@debian/version.sh "$$TAG"

release: ## sign the packages, the image and luciactl for macOS, into target/dist; compiles nothing: URL=where it will be served KEY=FINGERPRINT
	@debian/release.sh target/packages target/lucia-controller.tar target/macos target/dist

check-release: ## verify target/dist, install from it on Debian 12 and 13, and upgrade to it: PREVIOUS=DIR is the previous release, or none
	@debian/release-check.sh target/dist
ifneq ($(PREVIOUS),none)
	@tests/setup.sh demo
	PREVIOUS_PACKAGES="$(abspath $(or $(PREVIOUS),$(error name the previous release's files: make check-release PREVIOUS=DIR)))" \
	  PRESENT_PACKAGES="$(abspath target/dist)" tests/run-tests.sh opt_in guides::opt_in::
endif
