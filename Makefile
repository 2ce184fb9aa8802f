# `make help` lists the targets. Those that need more than Go and make say so.
# The checks of .ci/run, make verify and make explore are in .ci/checks.

GO          ?= go
VERSION      = $(shell GOOS= GOARCH= $(GO) run ./cross/packaging/version)
COMMIT       = $(shell git rev-parse HEAD 2>/dev/null)
LINKER       = -s -w -X cistern/agent/cli.version=$(VERSION) -X cistern/agent/cli.commit=$(COMMIT)

# One setting for programs and tests: what one of them compiled serves the others.
export CGO_ENABLED = 0

# Go 1.21 and later fetch the version that go.mod names; earlier ones can't even read that file.
ifeq ($(filter-out go1.20%,$(filter go1.2% go1.3%,$(shell $(GO) version 2>/dev/null))),)
$(error Cistern needs Go 1.21 or later, and this is $(or $(word 3,$(shell $(GO) version 2>/dev/null)),none). See https://go.dev/dl; docs/guides/install.md has the commands for Debian 12)
endif

.PHONY: $(shell sed -n "s/^\([a-z0-9-]*\):.*/\1/p" Makefile)
.DEFAULT_GOAL := help

help:
	@awk -F ':.*## ' '/^## / { printf "\n%s\n", substr($$0, 4) } /^[a-z0-9-]+:.*## / { printf "  make %-12s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

## Use

build: ## build/cistern, the static binary
	@echo 'compiling build/cistern: about 2 minutes on two cores the first time, seconds after that'
	@$(GO) build -ldflags='$(LINKER)' -o build/ ./agent/cistern

PREFIX ?= /usr/local
install: build ## copy it to PREFIX=/usr/local, with sudo if necessary
	@bin='$(DESTDIR)$(PREFIX)/bin'; mkdir -p "$$bin" 2>/dev/null; test -w "$$bin" || root=sudo; \
	echo "installing $$bin/cistern$${root:+ (asks for root by sudo)}"; \
	$$root install -D -m 755 build/cistern "$$bin/cistern"

# A CSV file of readings for demo and bench. The shell does not expand the ~ in DATA=~/file everywhere.
DATA_FLAG = $(if $(DATA),-data "$(DATA:~/%=$(HOME)/%)")

# Compiles the packages $(1), and reports progress: the first time, silence would look like a hang.
compile = $(GO) build -v $(1) 2>&1 | awk '/^[A-Za-z0-9.\/_-]+$$/ { if (++n % 50 == 0) { printf "  %d packages compiled\n", n; fflush() }; next } { print }'

playground: ## three gateways, Kafka and sensors to play with, until Ctrl-C; KAFKA=host:port or KAFKA_CONFIG=file for your own Kafka
	@test "$$(uname)" = Linux || { echo 'Gateways run only on Linux. On macOS or Windows, run make playground in a Linux VM.' >&2; exit 1; }
	@echo 'compiling the gateway and the playground: about 2 minutes on two cores the first time, seconds after that'
	@$(call compile,./agent/cistern ./cross/demo/playground)
	@$(GO) build -ldflags='$(LINKER)' -o build/ ./agent/cistern ./cross/demo/playground
	@exec build/playground -cistern build/cistern -kafka '$(KAFKA)' -kafka-config '$(KAFKA_CONFIG:~/%=$(HOME)/%)'

demo: ## a site survives a cut uplink and a kill -9, and each message is checked; DATA=file replays your readings
	@echo 'compiling the gateway, a stand-in for Kafka and the demo. On two cores this takes about'
	@echo '2 minutes the first time, and seconds after that.'
	@$(call compile,./agent/cistern ./cross/internal/fakekafka/standin ./cross/demo)
	@$(GO) build -o build/ ./cross/demo && build/demo $(DATA_FLAG)

kafka: ## an Apache Kafka broker on 127.0.0.1:9092, until Ctrl-C (Java, Maven)
	@$(GO) build -o build/kafka-broker ./cross/internal/apachekafka/broker && build/kafka-broker $(ARGS)

## Develop

# The tests and the linker allocate much and keep little, so fewer collections save time.
GO_TEST ?= $(GO) test
test: ## the fast tests; run them before each commit
	GOGC=400 $(GO_TEST) ./...

GOLANGCI_LINT_VERSION = 2.16.0
GOLANGCI_LINT ?= $(GO) run github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v$(GOLANGCI_LINT_VERSION)
MODULES = .
# golangci-lint's cache has absolute paths, so the entries of another clone would cause false findings.
lint: export GOLANGCI_LINT_CACHE ?= $(HOME)/.cache/golangci-lint$(CURDIR)
lint: ## golangci-lint, including formatting
	set -e; for module in $(MODULES); do (cd $$module && $(GOLANGCI_LINT) run); done

docs: ## regenerate the generated pages in docs/reference and the golden files of status messages; list new stored fields
	$(GO) test -count=1 -run '^Test(OptionsDoc|CLIDoc|WarningsDoc|MetricsDoc|Messages|Doubts|OpenAPIDoc|StoredFields)$$' ./agent/admin ./agent/config ./agent/cli ./agent/api ./agent/fleet ./agent/verify ./agent ./cross/lint -update

images: build ## retake the pictures in docs/images, the README's from a run of the playground (chromium, ffmpeg, fonts-inter)
	$(GO) build -o build/ ./cross/demo/playground
	$(GO) test -C cross/e2e/webui -count=1 -run '^Test(Images|Site)$$' . -args -images $(CURDIR)/docs/images

# Only the command line selects checks and a seed, so that a leftover variable does not shrink a run.
CHECKS =
SEED =
verify: ## the release gate: the regression tests, or only CHECKS='site kafka' (root, Debian; installs what it needs)
	@.ci/run verify $(CHECKS)

DURATION ?= 1h
explore: ## look for new faults for DURATION=1h: new seeds, fuzzing, emulators and more, or only CHECKS=fuzz (root, Debian)
	@DURATION='$(DURATION)' SEED='$(SEED)' .ci/run explore $(CHECKS)

soak: ## a site with random failures for DURATION=1h: it must lose nothing, and leak nothing (Java, Maven)
	$(GO) test -tags e2e,verify -count=1 -timeout 0 -v -run TestSoak ./cross/e2e/soak -args -duration $(DURATION) -seed $(or $(SEED),0)

bench: ## the reference workload on slow links (root, Java, Maven, Mosquitto, strace); DATA=file, and ARGS=-help for other benchmarks
	@$(GO) build -o build/ ./cross/bench && build/bench $(DATA_FLAG) $(ARGS)

bench-peers: ## a gateway beside Mosquitto and NATS, and on a small board (root, Mosquitto); ARGS=-help
	@$(GO) build -C cross/bench/peers -o ../../../build/bench-peers . && cd cross/bench/peers && ../../../build/bench-peers $(ARGS)

## Package

PLATFORM        ?= linux/$(shell $(GO) env GOARCH)
CONTAINER_FILES  = build/container
container: container-files ## the image "cistern" for this host, or for PLATFORM=linux/amd64, linux/arm64 or linux/arm/v7 (buildah)
	buildah build --format docker --platform $(PLATFORM) --build-context compile=$(CONTAINER_FILES) -f cross/packaging/container/Dockerfile -t cistern cross/packaging/container

# The files of the image, with a new binary or with PROGRAM=FILE. The Dockerfile uses this target too.
container-files:
	@mkdir -p $(CONTAINER_FILES)/data && install -m 644 /etc/ssl/certs/ca-certificates.crt $(CONTAINER_FILES)/
ifdef PROGRAM
	@cp $(PROGRAM) $(CONTAINER_FILES)/cistern
else
	@$(PACKAGING) GOOS=linux GOARCH=$(word 2,$(subst /, ,$(PLATFORM))) GOARM=$(if $(filter %/v6,$(PLATFORM)),6,7) \
		$(GO) build -trimpath -ldflags='$(LINKER)' -o $(CONTAINER_FILES)/ ./agent/cistern
endif
	@chmod 755 $(CONTAINER_FILES)/cistern

# The tools for a release are compiled once.
GORELEASER = 2.15.4
CYCLONEDX  = 1.10.0
TOOLS      = $(CURDIR)/build/tools-$(GORELEASER)-$(CYCLONEDX)
SOURCE_DATE_EPOCH ?= $(shell git log -1 --format=%ct 2>/dev/null || date +%s)
# A package must not depend on the environment of the host that builds it.
PACKAGING = PATH="$(TOOLS):$$PATH" SOURCE_DATE_EPOCH=$(SOURCE_DATE_EPOCH) GOFLAGS=-buildvcs=false GOWORK=off GOEXPERIMENT= GOFIPS140=off
$(TOOLS)/goreleaser:
	@echo 'compiling GoReleaser, only this time: about 5 minutes on two cores'
	@GOBIN=$(TOOLS) $(GO) install github.com/goreleaser/goreleaser/v2@v$(GORELEASER)
$(TOOLS)/cyclonedx-gomod:
	@echo 'compiling the SBOM generator, only this time: about a minute on two cores'
	@GOBIN=$(TOOLS) $(GO) install github.com/CycloneDX/cyclonedx-gomod/cmd/cyclonedx-gomod@v$(CYCLONEDX)

ARCH = $(subst arm ,armhf,$(shell $(GO) env GOHOSTARCH) )
OUT  = build/$@
deb: ## build/deb: the Debian package for this machine, or for ARCH=arm64, armhf or amd64
	@echo 'making the package of $(VERSION) for $(strip $(ARCH)): about 30 s on two cores, and 3 minutes the first time'
	@$(GO) run -C cross/packaging/makedeb . -version '$(VERSION)' -out '$(OUT)' $(ARCH)

# The workflow sets RELEASE_KEY, and PUBLISH to the flags for an upload.
RELEASE_KEY ?= build/test-key
release: $(TOOLS)/goreleaser $(TOOLS)/cyclonedx-gomod ## build/release: binaries, packages, images, SBOMs and signed checksums (buildah, ssh-keygen)
	@echo 'making the release $(VERSION): about 3 minutes on two cores, and 10 minutes the first time'
	@command -v buildah >/dev/null && command -v ssh-keygen >/dev/null || { echo 'first run: sudo apt install buildah openssh-client' >&2; exit 1; }
	@test -e build/test-key || ssh-keygen -q -t ed25519 -N '' -C 'for tests only' -f build/test-key
	@key=$$(ssh-keygen -y -f $(RELEASE_KEY)) && echo "cistern $$key" >build/allowed_signers
	@rm -rf build/release-debs && $(MAKE) --no-print-directory deb ARCH='armhf arm64 amd64' OUT=build/release-debs
	@$(PACKAGING) VERSION='$(VERSION)' COMMIT=$(COMMIT) COMMIT_DATE=$$(date -u -d @$(SOURCE_DATE_EPOCH) +%FT%TZ) RELEASE_KEY=$(RELEASE_KEY) \
		goreleaser release --clean $(or $(PUBLISH),--snapshot)
	@rm -rf build/release && mkdir build/release && cp build/allowed_signers build/release/
	@cd build/goreleaser && cp ../release-debs/* . && cp SHA256SUMS SHA256SUMS.sig $$(cut -c67- SHA256SUMS) ../release/
	@ls -sh1 build/release && echo 'signed with $(RELEASE_KEY)'
