# build, playground, demo, docs and test need Go and make, and nothing else.
# e2e, bench-journal and bench-peers do more where there is root, Mosquitto and kcat;
# kafka, bench and test-kafka need Java 17 and Maven; bench also Mosquitto, and test-kafka kcat and mosquitto_pub.

GO          ?= go
STATICCHECK  = honnef.co/go/tools/cmd/staticcheck@v0.8.2
TAGS         = e2e,kafka,deb,docs,timed,verify
VERSION      = $(shell cross/packaging/release/version)
COMMIT       = $(shell git rev-parse HEAD 2>/dev/null)
LINKER       = -s -w -X cistern/agent/cli.version=$(VERSION) -X cistern/agent/cli.commit=$(COMMIT)

# One setting for programs and tests: what one of them compiled serves the others.
export CGO_ENABLED = 0

# Go 1.21 and later fetch the version that go.mod names; earlier ones can't even read that file.
ifeq ($(filter-out go1.20%,$(filter go1.2% go1.3%,$(shell $(GO) version 2>/dev/null))),)
$(error Cistern needs Go 1.21 or later, and this is $(or $(word 3,$(shell $(GO) version 2>/dev/null)),none). See https://go.dev/dl; README.md has the commands for Debian 12)
endif

.PHONY: $(shell sed -n "s/^\([a-z0-9-]*\):.*/\1/p" Makefile)
.DEFAULT_GOAL := help

help: ## what there is
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-14s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

build: ## build/cistern, static and stripped
	@echo 'compiling build/cistern: about 2 minutes on two cores the first time, seconds after that'
	@$(GO) build -ldflags='$(LINKER)' -o build/ ./agent/cistern

PREFIX ?= /usr/local
install: build ## cistern on the PATH, in PREFIX=/usr/local; asks for root by sudo where it has to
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

demo: ## three gateways, a cut uplink, a kill -9, and a table with the results; DATA=file replays a CSV of readings
	@echo 'compiling the gateway, a stand-in for Kafka and the demo. On two cores this takes about'
	@echo '2 minutes the first time, and seconds after that.'
	@$(call compile,./agent/cistern ./cross/internal/fakekafka/standin ./cross/demo)
	@$(GO) build -o build/ ./cross/demo && build/demo $(DATA_FLAG)

test: ## all tests that need nothing but Go
	$(GO) test ./...

docs: ## regenerate the options, commands, warnings and metrics in docs/reference, and the alert rules
	$(GO) test -count=1 -run '^Test(OptionsDoc|CLIDoc|WarningsDoc|MetricsDoc|WarningRules)$$' ./agent/config ./agent/cli ./agent/api ./agent -update

# The packages that a record passes between its device and the upstream.
CORE = ./gossip/... ./segstore/... ./bridge/mqtt/... ./bridge/drain

# These tests allocate much and keep little. Fewer collections save them up to a quarter of their time, depending on the machine.
FEWER_COLLECTIONS = GOGC=800 GOMEMLIMIT=1GiB

# One processor: Go 1.26's race detector crashes when two threads run timers of a synctest bubble
# at once (golang/go#78156). It finds a race by the missing synchronisation, so one is enough.
RACE = CGO_ENABLED=1 $(GO) test -race -short -cpu 1

# Tests that repeat one step until a limit is reached, or with a power cut at each operation. make test has them. They are left
# out of the second and third run of the core, and race-all and test-arm have them again.
REPETITIVE = TestNeverTwoOwners TestTooManyLargeMessages TestGreedyPublisher TestManyStateEntries TestGreedyClientLeavesSpace \
	TestGreedyUserAtAnotherGateway TestUnwrittenSessionsAreLimited TestAccountsAreLimited TestLargestGroupOfAPrincipal TestMutants \
	TestRepackingModel TestLostRegions TestDamagedFiles TestFreedSpaceIsUsed TestRandomChanges TestDrainersRandomly \
	TestApplyDoesNotDependOnELR TestPartitionsAtAfterElections TestRejectedRecords TestNoWarningWhileKeepingUp \
	TestUpstreamRestoredAfterManySessions TestPowerCutAtEveryOperationOfRepacking TestLocalReserve TestLocalReserveAfterLossOfSpace
# With the race detector these are slow too. make test and race-all have them.
SLOW_WITH_RACE = TestPowerCut.* TestPatchRepairs.* TestDecompressionLimit TestFallingBehind TestManyRescuedMessages \
	TestTableOutgrowsLocalReserve TestLargeTableIsCompacted
skip = -skip '^($(subst $() ,|,$(strip $(1))))$$'

race: ## the core under the race detector (needs a C compiler)
	$(FEWER_COLLECTIONS) $(RACE) $(call skip,$(REPETITIVE) $(SLOW_WITH_RACE)) $(CORE)

race-all: ## all of it under the race detector
	$(RACE) -timeout 30m ./...

# The packages that compute with offsets, sizes and lengths from the wire. test-arm runs all of the core on 32 bits.
test-386: ## the store, the drain and the MQTT codec for 32 bits, which this processor runs by itself
	$(FEWER_COLLECTIONS) GOARCH=386 $(GO) test -short $(call skip,$(REPETITIVE)) ./segstore/... ./bridge/drain ./bridge/mqtt/packet

# ARM1176 is the processor of the first Raspberry Pi and of the Zero. The emulator crashes
# when Go interrupts its own threads.
EMULATED = GODEBUG=asyncpreemptoff=1 $(GO) test -short -count=1 -timeout 30m
test-arm: ## the core on emulated ARM processors (qemu-user-static)
	QEMU_CPU=arm1176 CISTERN_EMULATOR=qemu-arm-static GOARCH=arm GOARM=6 $(EMULATED) -exec qemu-arm-static $(CORE)
	QEMU_CPU=cortex-a7 CISTERN_EMULATOR=qemu-arm-static GOARCH=arm GOARM=7 $(EMULATED) -exec qemu-arm-static $(CORE)
	QEMU_CPU=cortex-a53 CISTERN_EMULATOR=qemu-aarch64-static GOARCH=arm64 $(EMULATED) -exec qemu-aarch64-static $(CORE)

test-timed: ## tests that measure time, and a crash of the drain at every step, every response of Kafka
	$(GO) test -tags timed -count=1 -p 1 -timeout 30m -run '^TestTimed' -v $(addprefix ./,$(sort $(dir $(shell git ls-files '*_timed_test.go'))))
	CISTERN_THOROUGH=1 $(GO) test -count=1 -timeout 30m -v ./bridge/drain/kafkasink ./bridge/drain/mqttsink
	CISTERN_THOROUGH=1 $(GO) test -count=1 -run '^TestRetry$$' -v ./agent/uplink

FUZZTIME ?= 5s
# Go sometimes reports the end of -fuzztime as a failure, "context deadline exceeded": its two contexts end one after the other.
# Without a limit, it would spend these few seconds on minimising the first new input.
fuzz: ## every Fuzz function, for FUZZTIME=5s each
	@failed=; for found in $$(grep -rEo --include='*_test.go' '^func Fuzz\w+' agent bridge cross firmware gossip segstore | sed 's|/[^/]*:func |:|'); do \
		echo "$$found"; \
		log=$$($(GO) test -run '^$$' -fuzz "^$${found#*:}$$" -fuzztime $(FUZZTIME) -fuzzminimizetime 20x "./$${found%:*}" 2>&1) || \
			echo "$$log" | grep -qx '    context deadline exceeded' || failed="$$failed $$found"; \
		echo "$$log"; \
	done; test -z "$$failed" || { echo "failed:$$failed"; exit 1; }

conformance: ## public test suites for MQTT brokers (python3, make suites)
	$(GO) test -tags verify -count=1 -timeout 30m -parallel 4 -v ./cross/compat/conformance

compat: ## generated configurations and clients, at Mosquitto and at its import: 150 new seeds standalone, and 150 on three nodes (mosquitto)
	CISTERN_COMPAT_SEEDS=150 $(GO) test -tags e2e -count=1 -timeout 60m -parallel 4 -v ./cross/compat/mosquitto

suites: ## build/suites: both of them, from GitHub
	@test -d build/suites/paho.mqtt.testing || git clone -q --depth 1 https://github.com/eclipse/paho.mqtt.testing build/suites/paho.mqtt.testing
	@test -d build/suites/mosquitto || git clone -q --depth 1 --branch v2.0.20 https://github.com/eclipse/mosquitto build/suites/mosquitto

clients: ## common MQTT libraries while their gateway is killed (make libraries, mosquitto-clients)
	$(GO) test -tags verify -count=1 -timeout 30m -v ./cross/compat/clients

kafka-clients: ## Kafka tools and libraries at the gateways while these are killed (make libraries, kcat, mosquitto-clients)
	$(GO) test -tags e2e,verify -count=1 -timeout 60m -v ./cross/compat/clients/kafkatools

CLIENTS = $(CURDIR)/build/clients
TELEGRAF_PLUGINS = inputs.kafka_consumer,inputs.mqtt_consumer,outputs.postgresql,outputs.influxdb,parsers.json
libraries: ## build/clients: these libraries, and the example's Telegraf and Kafka Connect (python3 with pip, npm, Maven, a JDK)
	@mkdir -p $(CLIENTS) && cp cross/compat/clients/programs/package.json $(CLIENTS)/
	@python3 -m pip install -q --upgrade --target $(CLIENTS)/python -r cross/compat/clients/programs/requirements.txt
	@npm install --silent --no-audit --no-fund --prefix $(CLIENTS)
	@mvn -B -q -f cross/compat/clients/programs/pom.xml org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies -DoutputDirectory=$(CLIENTS)/java
	@mvn -B -q -f docs/example/connect/pom.xml dependency:copy-dependencies -DoutputDirectory=$(CLIENTS)/connect
	@module=github.com/influxdata/telegraf@v$$(sed -n 's/.*image: telegraf://p' docs/example/compose.yaml); $(GO) mod download $$module && \
		$(GO) build -C "$$($(GO) env GOMODCACHE)/$$module" -tags custom,$(TELEGRAF_PLUGINS) -ldflags='-s -w' -o $(CLIENTS)/ ./cmd/telegraf

test-example: ## docs/example with Kafka, Telegraf, PostgreSQL, InfluxDB and Kafka Connect (root, make libraries)
	$(GO) test -tags verify -count=1 -timeout 30m -v ./cross/e2e/example

test-nats: ## the recipe of docs/guides/upstream.md for a nats-server as the upstream, with a real one
	cd cross/bench/peers && $(GO) test -count=1 -run TestNATS -v .

UPLOT        = 1.6.32
UPLOT_SHA512 = 2883159c6ebccefbb95d751b0b82d010f9e1c0ec41b8bc96d401eda66e882935c89a46cb824332fa369b8cb8122cc6ac36e186cd09bf7a9ded3a4c93c6989023
vendor-webui: ## the library for the web UI's plots, from the npm registry (npm)
	@mkdir -p build && cd build && npm pack --silent uplot@$(UPLOT)
	@cd build && echo '$(UPLOT_SHA512)  uplot-$(UPLOT).tgz' | sha512sum -c
	@tar -xzf build/uplot-$(UPLOT).tgz -C agent/admin/webui/files/uplot --transform='s|.*/||' \
		package/LICENSE package/dist/uPlot.iife.min.js package/dist/uPlot.min.css

test-webui: ## the web UI in a browser, against a three-node site (chromium)
	cd cross/e2e/webui && $(GO) test -mod=mod -count=1 -v .

images: ## the screenshots in docs/images (chromium, fonts-inter)
	cd cross/e2e/webui && $(GO) test -mod=mod -count=1 -run 'TestImages|TestSite' . -args -images ../../../docs/images

verify: ## everything, the long checks included: what held, and each figure beside its goal (root, hours)
	@.ci/run verify

downloads: ## what lint and the tests against Kafka fetch, and nothing else
	$(GO) run $(STATICCHECK) -version
	$(GO) run ./cross/internal/apachekafka/broker -fetch

test-monitoring: ## alert rules and dashboard, with Prometheus' own parser and query engine
	cd cross/e2e/monitoring && GOWORK=off $(GO) test -count=1 .

test-deb: ## packages, SD cards, upgrades, power cuts and the board, in emulators and containers (root)
	$(GO) test -tags deb -count=1 -timeout 180m -v ./cross/e2e/deb ./cross/e2e/board
	$(GO) test -tags docs -count=1 -run Docs -v ./agent/cli

PLATFORM        ?= linux/$(shell $(GO) env GOARCH)
CONTAINER_FILES  = build/container
container: container-files ## the image "cistern" for PLATFORM=linux/amd64, linux/arm64 or linux/arm/v7 (buildah)
	buildah build --format docker --platform $(PLATFORM) --build-context compile=$(CONTAINER_FILES) -f cross/packaging/container/Dockerfile -t cistern cross/packaging/container

container-files: ## the files of that image, with a new program or with PROGRAM=FILE; the Dockerfile makes them in the same way
	@mkdir -p $(CONTAINER_FILES)/data && install -m 644 /etc/ssl/certs/ca-certificates.crt $(CONTAINER_FILES)/
ifdef PROGRAM
	@cp $(PROGRAM) $(CONTAINER_FILES)/cistern
else
	@GOOS=linux GOARCH=$(word 2,$(subst /, ,$(PLATFORM))) GOARM=$(if $(filter %/v6,$(PLATFORM)),6,7) \
		$(GO) build -ldflags='$(LINKER)' -o $(CONTAINER_FILES)/ ./agent/cistern
endif
	@chmod 755 $(CONTAINER_FILES)/cistern

test-container: ## the image for each platform: read-only, as an ordinary user, with a volume (root, buildah, qemu-user-static)
	$(GO) test -tags verify -count=1 -timeout 30m -v ./cross/e2e/container

e2e: ## gateways are killed and networks cut, and no acknowledged record may be lost (root)
	$(GO) test -tags e2e -count=1 -timeout 20m -parallel 2 -v ./cross/e2e/site ./cross/compat/clients/kafkatools ./cross/compat/mosquitto

e2e-all: ## all tests of real processes, also full disks, common clients, failover times (root)
	$(GO) test -tags e2e,verify -count=1 -timeout 60m -parallel 1 -skip TestUpgrade -v ./cross/e2e/site ./cross/bench

test-upgrade: ## the last release, this version, and back, with backlog and devices (root, a git clone with its tags)
	$(GO) test -tags e2e,verify -count=1 -timeout 30m -run TestUpgrade -v ./cross/e2e/site

kafka: ## run an Apache Kafka broker on 127.0.0.1:9092 until Ctrl-C (Java, Maven)
	@$(GO) build -o build/kafka-broker ./cross/internal/apachekafka/broker && build/kafka-broker $(ARGS)

test-kafka: ## a gateway is killed while it drains to an Apache Kafka, which the test starts
	$(GO) test -tags kafka -count=1 -timeout 20m -v ./cross/e2e/kafka

# The oldest and the newest that the drain is for, and the one between: see cross/internal/apachekafka/libs.go.
KAFKA_VERSIONS = 2.8.2 3.9.1 4.4.0
test-kafka-all: ## all tests of the drain with three versions of Apache Kafka
	@set -e; for version in $(KAFKA_VERSIONS); do \
		echo "Apache Kafka $$version"; \
		$(GO) run ./cross/internal/apachekafka/broker -version $$version -fresh -listen 127.0.0.1:0 $(GO) test -count=1 ./bridge/drain/kafkasink; \
		KAFKA_VERSION=$$version $(GO) test -tags kafka,verify -count=1 -timeout 60m -parallel 4 -v ./cross/e2e/kafka; \
	done

sim: ## simulate the replication protocol with random faults: 20,000 new seeds
	CISTERN_SIM_BASE=fresh CISTERN_SIM_SEEDS=20000 $(GO) test -count=1 -timeout 30m -v ./cross/sim

sim-drain: ## the drain with a simulated Kafka that is shared, forgetful and restored: 100,000 seeds; 5,000 of them twice
	CISTERN_DRAIN_SEEDS=100000 $(GO) test -count=1 -cpu 1 -timeout 60m -run 'TestModel$$' -v ./bridge/drain
	CISTERN_DRAIN_SEEDS=5000 CISTERN_DRAIN_TWICE=1 $(GO) test -count=1 -timeout 30m -run 'TestModel$$' ./bridge/drain

sim-fullstack: ## the same with the real journal, drain, table and clients together: 3,000 new seeds; and of repacking
	CISTERN_SIM_BASE=fresh CISTERN_SIM_SEEDS=3000 $(GO) test -count=1 -timeout 60m ./cross/sim/fullstack
	CISTERN_SIM_SEEDS=500 $(GO) test -count=1 -timeout 30m -run TestRepackingModel ./segstore

# A mount namespace of its own: containers of other tests would inherit its mounts, and keep the disks busy.
operations: ## operators copy disks, move gateways and rebuild the upstream: 300 new seeds with power cuts (root)
	CISTERN_OPERATIONS_DISKS=1 CISTERN_OPERATIONS_BASE=fresh CISTERN_OPERATIONS_SEEDS=300 \
		unshare --mount $(GO) test -count=1 -timeout 60m ./cross/e2e/operations

# The packaging tools are compiled once. A Debian package needs only nfpm.
NFPM       = 2.48.0
GORELEASER = 2.15.4
CYCLONEDX  = 1.10.0
TOOLS      = $(CURDIR)/build/tools-$(NFPM)-$(GORELEASER)-$(CYCLONEDX)
SOURCE_DATE_EPOCH ?= $(shell git log -1 --format=%ct 2>/dev/null || date +%s)
# A package must not depend on the environment of the host that builds it.
PACKAGING = PATH="$(TOOLS):$$PATH" SOURCE_DATE_EPOCH=$(SOURCE_DATE_EPOCH) GOFLAGS=-buildvcs=false GOWORK=off GOEXPERIMENT= GOFIPS140=off
$(TOOLS)/nfpm:
	@echo 'compiling nfpm, only this time: about a minute on two cores'
	@GOBIN=$(TOOLS) $(GO) install github.com/goreleaser/nfpm/v2/cmd/nfpm@v$(NFPM)
$(TOOLS)/goreleaser:
	@echo 'compiling GoReleaser, only this time: about 5 minutes on two cores'
	@GOBIN=$(TOOLS) $(GO) install github.com/goreleaser/goreleaser/v2@v$(GORELEASER)
$(TOOLS)/cyclonedx-gomod:
	@echo 'compiling the SBOM generator, only this time: about a minute on two cores'
	@GOBIN=$(TOOLS) $(GO) install github.com/CycloneDX/cyclonedx-gomod/cmd/cyclonedx-gomod@v$(CYCLONEDX)

ARCH = $(subst arm ,armhf,$(shell $(GO) env GOHOSTARCH) )
OUT  = build/$@
deb: $(TOOLS)/nfpm ## build/deb: the Debian package for this machine, or for ARCH=arm64, armhf or amd64
	@test -z '$(filter-out armhf arm64 amd64,$(ARCH))' || { echo 'unknown ARCH=$(ARCH): use armhf, arm64 or amd64' >&2; exit 2; }
	@echo 'making the package of $(VERSION) for $(strip $(ARCH)): about 30 s on two cores, and 3 minutes the first time'
	@$(PACKAGING) cross/packaging/release/documents '$(VERSION)' build/documents
	@set -e; for arch in $(ARCH); do \
		$(PACKAGING) GOOS=linux GOARCH=$${arch%hf} GOARM=6 GOARM64=v8.0 GOAMD64=v1 \
			$(GO) build -trimpath -ldflags='$(LINKER)' -o build/linux-$$arch/ ./agent/cistern; \
		$(PACKAGING) cross/packaging/release/deb build/linux-$$arch/cistern $$arch '$(VERSION)' $(OUT); \
	done

# The workflow sets RELEASE_KEY, and PUBLISH to the flags for an upload.
RELEASE_KEY ?= build/test-key
release: $(TOOLS)/nfpm $(TOOLS)/goreleaser $(TOOLS)/cyclonedx-gomod ## build/release: programs, packages, images, SBOMs, signed checksums (buildah, ssh-keygen); see cross/packaging/release
	@echo 'making the release $(VERSION): about 3 minutes on two cores, and 10 minutes the first time'
	@command -v buildah >/dev/null && command -v ssh-keygen >/dev/null || { echo 'first run: sudo apt install buildah openssh-client' >&2; exit 1; }
	@test -e build/test-key || ssh-keygen -q -t ed25519 -N '' -C 'for tests only' -f build/test-key
	@key=$$(ssh-keygen -y -f $(RELEASE_KEY)) && echo "cistern $$key" >build/allowed_signers
	@$(PACKAGING) VERSION='$(VERSION)' COMMIT=$(COMMIT) COMMIT_DATE=$$(date -u -d @$(SOURCE_DATE_EPOCH) +%FT%TZ) RELEASE_KEY=$(RELEASE_KEY) \
		goreleaser release --clean $(or $(PUBLISH),--snapshot)
	@rm -rf build/release && mkdir build/release && cp build/allowed_signers build/release/
	@cd build/goreleaser && cp SHA256SUMS SHA256SUMS.sig $$(cut -c67- SHA256SUMS) ../release/
	@ls -sh1 build/release && echo 'signed with $(RELEASE_KEY)'

test-release: ## make release, and check its files (buildah, qemu-user-static)
	$(GO) test -tags verify -count=1 -timeout 60m -v ./cross/e2e/release
	GOARCH=386 $(GO) build -o /dev/null ./agent/cistern

bench: ## the reference workload on slow links, beside franz-go and a Mosquitto bridge (Java, Maven, Mosquitto, root); DATA=file, ARGS=-help
	@$(GO) build -o build/ ./cross/bench && build/bench $(DATA_FLAG) $(ARGS)

bench-journal: ## the journal's cost beside that of the simplest durable journal
	@$(GO) build -o build/ ./cross/bench && build/bench -journal $(ARGS)

bench-drain: ## the drain: CPU, memory, slow links
	@$(GO) build -o build/ ./cross/bench && build/bench -drain $(ARGS)

bench-kafka: ## a gateway beside Apache Kafka, for clients that read and write (Java, Maven)
	@$(GO) build -o build/ ./cross/bench && build/bench -kafka $(ARGS)

bench-peers: ## the default gateway beside Mosquitto and NATS, and on a small board (root); 32 minutes, ARGS=-help
	@cd cross/bench/peers && $(GO) build -o ../../../build/bench-peers . && ../../../build/bench-peers $(ARGS)

lint: ## gofmt, vet and staticcheck
	@test -z "$$(gofmt -l .)" || { gofmt -d .; exit 1; }
	$(GO) vet -tags $(TAGS) ./...
	GOGC=800 GOMEMLIMIT=2GiB $(GO) run $(STATICCHECK) -tags $(TAGS) ./...

lint-nested: ## the same for the nested modules
	cd cross/bench/peers && $(GO) vet ./... && $(GO) run $(STATICCHECK) ./...
	cd cross/internal/vm/kernel && $(GO) vet ./... && $(GO) run $(STATICCHECK) ./...
	cd cross/e2e/monitoring && $(GO) vet ./... && $(GO) run $(STATICCHECK) ./...
	cd cross/e2e/webui && $(GO) vet . && $(GO) run $(STATICCHECK) .
	cd cross/compat/clients/programs && $(GO) vet -tags verify ./... && $(GO) run $(STATICCHECK) -tags verify ./...
