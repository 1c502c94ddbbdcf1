# Build, test and release tasks. `make` without a target lists them.

MODULE  := github.com/clusterd/terraform-provider-clusterd
VERSION ?= $(patsubst v%,%,$(shell git describe --tags --always --dirty 2>/dev/null || echo dev))
LDFLAGS := -s -w -X $(MODULE)/internal/daemon.version=$(VERSION)

# All targets compile with the same flags, so that programs, tests and linters share the build cache.
# Without debug information the compiler is 10 % faster. Its garbage collector would take another eighth.
export CGO_ENABLED := 0
export GOFLAGS := $(sort $(shell go env GOFLAGS) -trimpath -gcflags=all=-dwarf=false)
GOBUILD := GOGC=400 go build -ldflags '$(LDFLAGS)'

PROGRAMS      := clusterd provider/terraform-provider-clusterd
NODE_PROGRAMS := nodeagent nodeagent/clusterd-init nodeagent/clusterd-keeper

# The shim runs once for each pod. With this tag, containerd's API leaves out gRPC, which the other programs need.
SHIM := -tags no_grpc ./nodeagent/clusterd-shim

# Nodes run only on Linux. Their runc is the only program with cgo, so it needs a C compiler for its architecture.
ON_LINUX := $(filter linux,$(shell go env GOOS))
ARCH     := $(shell go env GOARCH)

# The program of `make demo` and `make test-provider`: terraform, tofu, or a path.
export TERRAFORM ?= $(notdir $(or $(shell command -v terraform || command -v tofu),terraform))

# Example images with the real nginx.
IMAGES := .cache/images

# Tests with real containers and networks run as root.
SUDO   := $(if $(filter 0,$(shell id -u)),,sudo -E env "PATH=$$PATH")
ASROOT := $(if $(SUDO),-exec '$(SUDO)')

# Tools are installed below .cache when a target needs them.
GOTESTSUM := .cache/tools/gotest.tools/gotestsum@v1.13.0/gotestsum
GOLANGCI  := .cache/tools/github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v2.15.0/golangci-lint
OAUTH2    := .cache/tools/github.com/oauth2-proxy/oauth2-proxy/v7@v7.15.6/oauth2-proxy
NFPM      := .cache/tools/github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.48.0/nfpm
VULNCHECK := .cache/tools/golang.org/x/vuln/cmd/govulncheck@v1.11.0/govulncheck
TOFU      := .cache/tools/github.com/opentofu/opentofu@v1.12.6/tofu
PRETTIER  := npx --yes prettier@3.6.2 --log-level warn 'clusterd/console/web/**/*.js'

$(GOTESTSUM) $(GOLANGCI) $(OAUTH2) $(NFPM) $(VULNCHECK):
	GOGC=400 GOBIN=$(CURDIR)/$(@D) go install -ldflags '-s -w' $(@D:.cache/tools/%=%)

# `go install` refuses OpenTofu, because its go.mod replaces a module.
$(TOFU):
	@echo 'Building OpenTofu from source, which takes several minutes. A tofu in PATH would be used instead.'
	go mod download $(@D:.cache/tools/%=%)
	GOGC=400 go build -C "$$(go env GOMODCACHE)/$(@D:.cache/tools/%=%)" -ldflags '-s -w' -o $(CURDIR)/$@ ./cmd/tofu

.DEFAULT_GOAL := help

.PHONY: help
help: ## List all tasks
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  \033[1m%-14s\033[0m %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: deps
deps: ## Install missing Debian packages (libseccomp-dev, curl, …); ARCH=arm64 adds a cross compiler
	@ARCH=$(ARCH) .ci/deps

.PHONY: build
build: ## Build bin/clusterd and the provider; on Linux also nodeagent, clusterd-shim, clusterd-init, clusterd-keeper and clusterd-runc
	@mkdir -p bin
	$(GOBUILD) -o bin/ $(addprefix ./,$(PROGRAMS) $(if $(ON_LINUX),$(NODE_PROGRAMS)))
	$(if $(ON_LINUX),$(GOBUILD) -o bin/ $(SHIM))
	$(if $(ON_LINUX),@packaging/runc/build bin $(ARCH))

.PHONY: images
images: ## Build the example images nginx:1.0 and nginx:2.0 from Debian packages
	@go run ./examples/images -out $(IMAGES) nginx

.PHONY: images-test
images-test: images ## Build all images for tests: those of `make images`, postgres:15, oven/bun:1.3 and apt:12
	@go run ./examples/images -out $(IMAGES) postgres bun apt

# SUITE is a later suite of Debian, such as trixie. "default" is that of the machine.
.PHONY: installed
installed: .cache/installed/default .cache/installed/$(or $(SUITE),default) ## Unpack Debian's containerd, Docker and firewalls for tests, below .cache (SUITE=trixie)

.cache/installed/%: internal/test/installed/unpack | deps
	@$< $@ $(filter-out default,$*)
	@touch $@

.cache/bind: internal/test/installed/unpack | deps
	@PACKAGES=bind9 $< $@
	@touch $@

.PHONY: demo
demo: deps build images ## Start a three-node cluster on this machine and apply examples/nginx (TERRAFORM=tofu)
	@examples/nginx/demo.sh up

.PHONY: demo-down
demo-down: ## Remove the demo completely
	@examples/nginx/demo.sh down

.PHONY: dev
dev: build ## Start a local cluster, or any stopped parts of it
	@bin/clusterd dev up

# Tests use the programs of `make build`. The garbage collector would take a third of the time of the simulations.
test test-race test-provider soak soak-containerd chaos test-upgrade: export CLUSTERD_TEST_BIN := $(CURDIR)/bin
test test-race lint check-cross: export GOGC ?= 400

.PHONY: test
test: deps build images-test installed $(GOTESTSUM) $(NFPM) ## Run the tests of layers 1 to 6, with real containers; needs root or sudo
	@GOTESTSUM=$(GOTESTSUM) .ci/test

.PHONY: test-race
test-race: deps build images installed $(GOTESTSUM) $(NFPM) ## Run the tests that have goroutines with the race detector
	@GOTESTSUM=$(GOTESTSUM) .ci/test race

.PHONY: test-provider
test-provider: build $(NFPM) ## Run the provider's tests with another Terraform or with OpenTofu (TERRAFORM=tofu); needs no root
	TF_ACC_TERRAFORM_PATH='$(TERRAFORM)' go test -count 1 -parallel 4 -timeout 30m ./provider
	go test -count 1 -run TestMirror ./packaging/release

VM_TOFU := $(or $(shell command -v tofu),$(TOFU))

.PHONY: test-vm
test-vm: export VM = yes
test-vm: deps build images-test $(NFPM) $(VM_TOFU) ## Test a release and the operator's guide in a virtual machine with Debian 12 and systemd (STEPS='install|first app'); needs root, but no KVM
	@go run $(ASROOT) ./internal/test/vmtest -tofu '$(VM_TOFU)' -run '$(STEPS)'

.PHONY: bench
bench: build images installed ## Run the benchmarks of API, scheduler, plans, pod starts and sleeping apps
	go test -run '^$$' -bench . -benchtime 1s -timeout 10m ./clusterd/...
	go test -run '^$$' -bench . -benchtime 3x -timeout 10m ./provider
	go test -run '^$$' -bench . -skip 'BenchmarkProxy(CPU|Memory)|PodStart/at-once=50' -benchtime 20x -timeout 10m $(ASROOT) ./nodeagent/...
	go test -run '^$$' -bench 'PodStart/at-once=50' -benchtime 3x -timeout 10m $(ASROOT) ./nodeagent/runtime/containerd
	go test -run '^$$' -bench Wake -benchtime 9x -timeout 10m $(ASROOT) ./internal/test/machinetest
	@$(MAKE) --no-print-directory bench-edge bench-storage

.PHONY: bench-storage
bench-storage: export CLUSTERD_TEST_BIN := $(CURDIR)/bin
bench-storage: deps build images-test ## Measure tracking, a move and backups of 2 GiB of PostgreSQL under pgbench, beside cp
	go test -run '^$$' -bench Storage -benchtime 1x -timeout 30m $(ASROOT) ./internal/test/machinetest

.PHONY: bench-edge
bench-edge: ## Compare the edge with haproxy, nginx and Caddy, and measure its memory
	@PROXIES=yes .ci/deps
	go test -run '^$$' -bench Proxy -benchtime 5x -timeout 10m $(ASROOT) ./nodeagent/edge

.PHONY: bench-peers
bench-peers: deps build images ## Compare clusterd with Kubernetes, whose programs are in a directory (KUBERNETES=DIR ROUNDS=5 ROWS=scale,roll12)
	@go run $(ASROOT) ./internal/test/peers -kubernetes '$(KUBERNETES)' -rounds $(or $(ROUNDS),5) -rows '$(ROWS)' -terraform '$(TERRAFORM)'

.PHONY: sim
sim: build ## Measure a large cluster with simulated nodes (SERVERS=1 NODES=1000 PODS=10000 RUN_NODES=300 RUN_PODS=3000)
	go test -run '^$$' -bench BareBinds -benchtime 3s ./clusterd/apiserver/internal/store/etcd
	go run ./internal/test/sim -bin bin -servers $(or $(SERVERS),1) -nodes $(or $(NODES),1000) -pods $(or $(PODS),10000) -run-nodes $(or $(RUN_NODES),300) -run-pods $(or $(RUN_PODS),3000)

.PHONY: chaos
chaos: build images ## Run long simulations of partitions and crashes (SEEDS=300), and kill real daemons (KILLS=30)
	CLUSTERD_SEEDS=$$(( $(or $(SEEDS),300) * 34 )) go test -count 1 -timeout 0 -run 'TestSimulation$$' ./clusterd/controller
	CLUSTERD_SEEDS=$(or $(SEEDS),300) go test -count 1 -timeout 0 -run 'TestChaos$$|TestStalls$$|TestCrashBetweenAnyTwoWrites$$' ./clusterd/controller
	CLUSTERD_SEEDS=$$(( $(or $(SEEDS),300) * 7 )) go test -count 1 -timeout 0 -run 'TestAccidentsOfMachines$$' ./clusterd/apiserver/internal/membership
	CLUSTERD_SEEDS=$$(( $(or $(SEEDS),300) * 4 )) go test -count 1 -timeout 0 -run 'TestDiskAccidents$$' ./clusterd/controller
	CLUSTERD_SEEDS=$(or $(SEEDS),300) go test -count 1 -timeout 0 -run 'TestMoveAccidents$$|TestDriverAccidents$$' ./clusterd/controller
	go test -count 1 -timeout 0 ./clusterd/controller/app ./clusterd/controller/job -rapid.checks $$(( $(or $(SEEDS),300) * 34 ))
	CLUSTERD_KILLS=$(or $(KILLS),30) go test -count 1 -timeout 0 -v -run 'TestKills$$' $(ASROOT) ./internal/test/machinetest

.PHONY: soak
soak: export CLUSTERD_TEST_OAUTH2_PROXY := $(CURDIR)/$(OAUTH2)
soak: build images-test installed $(OAUTH2) .cache/bind ## Test failures of servers and nodes under load: crashes, partitions, full disks, power failures (CUTS=10), recovery, routes, oauth2-proxy, gunicorn and uWSGI beside nginx, mixed runtimes, imported stacks, and all servers stopped (OFF=5m)
	@go run ./examples/images -out $(IMAGES) wsgi
	CLUSTERD_SOAK=1 CLUSTERD_CUTS=$(or $(CUTS),10) CLUSTERD_OFF=$(or $(OFF),5m) go test -count 1 -timeout 0 -v -run 'TestLeaders$$|TestPowerLoss$$|TestAllDisksFull$$|TestNodeFailures$$|TestExternalAddressFailover$$|TestHTTP3Failover$$|TestDegradedNodeIsNotDead$$|TestServersReplaced$$|TestRecoverWholeCluster$$|TestPostgresModuleBackups$$|TestMovesUnderKills$$|TestNodeAlone$$|TestServersOff$$|TestRoutes$$|TestBackups$$|TestOAuth2Proxy$$|TestSynchronousServers$$|TestMachine$$|TestWorkloads$$|TestRuntimes$$|TestDrivers$$|TestImportedStack$$' -parallel 1 $(ASROOT) ./internal/test/machinetest
	CLUSTERD_SOAK=1 go test -count 1 -timeout 0 -v -run TestShadowUnderWrites $(ASROOT) ./nodeagent/volume
	@$(MAKE) --no-print-directory soak-containerd
	@$(MAKE) --no-print-directory soak-containerd SUITE=trixie

.PHONY: soak-containerd
soak-containerd: export CLUSTERD_TEST_SUITE := $(SUITE)
soak-containerd: build images-test installed ## Run the tests of the runtime on Debian's containerd, also by CRI, and on Docker (SUITE=trixie); part of make soak
	CLUSTERD_SOAK=1 CLUSTERD_TEST_RUNTIME=containerd go test -count 1 -timeout 0 -parallel 1 -skip TestCRI $(ASROOT) ./nodeagent/runtime/containerd
	CLUSTERD_SOAK=1 go test -count 1 -timeout 0 -run TestCRI $(ASROOT) ./nodeagent/runtime/containerd
	CLUSTERD_TEST_RUNTIME=docker go test -count 1 -timeout 0 -parallel 1 -run 'TestConformance$$' $(ASROOT) ./nodeagent/runtime/containerd
	go test -count 1 -timeout 0 -run 'TestState$$/image_from_Docker' $(ASROOT) ./internal/test/machinetest

# The previous build: the last tag, or the previous commit. Until the first tag, formats change without a migration.
PREVIOUS ?= $(shell git describe --tags --abbrev=0 HEAD~1 2>/dev/null || git rev-parse --short HEAD~1)

.PHONY: test-upgrade
test-upgrade: build images ## Test upgrades and downgrades of servers and nodes from an earlier build (PREVIOUS=REVISION), and clusterd upgrade, under load
	rm -rf .cache/previous && mkdir -p .cache/previous
	git archive $(PREVIOUS) | tar x -C .cache/previous
	$(MAKE) --no-print-directory -C .cache/previous build VERSION=$(PREVIOUS)
	CLUSTERD_SOAK=1 CLUSTERD_PREVIOUS=$(CURDIR)/.cache/previous/bin go test -count 1 -timeout 0 -v -run 'TestTwoBuilds$$|TestUpgradeCommand$$' $(ASROOT) ./internal/test/machinetest

.PHONY: fuzz
fuzz: ## Run each fuzz test for a few seconds (FUZZTIME=10s)
	@git grep -n '^func Fuzz' -- '*_test.go' | sed -E 's|^(.*)/[^/]*:[0-9]+:func (Fuzz[A-Za-z0-9]*).*|\1 \2|' | while read dir name; do \
		go test -run '^$$' -fuzz "^$$name$$" -fuzztime $(or $(FUZZTIME),10s) -fuzzminimizetime 1s ./$$dir || exit 1; done

.PHONY: lint
lint: $(GOLANGCI) ## Check the format and run the linters; `make fmt` fixes the format
	@terraform fmt -check -recursive examples || { echo 'not formatted: run make fmt'; exit 1; }
	@$(PRETTIER) --check || { echo 'not formatted: run make fmt'; exit 1; }
	$(GOLANGCI) run ./...

.PHONY: vulncheck
vulncheck: deps $(VULNCHECK) ## Report known vulnerabilities that our programs or runc can reach; needs the internet
	$(VULNCHECK) ./...
	CGO_ENABLED=1 $(VULNCHECK) -C packaging/runc -tags seccomp,runc_nocriu,urfave_cli_no_docs github.com/opencontainers/runc

.PHONY: fmt
fmt: $(GOLANGCI) ## Format Go, Terraform and the console's scripts
	$(GOLANGCI) fmt ./...
	$(GOLANGCI) run --enable-only wsl_v5 --fix ./...
	terraform fmt -recursive examples
	$(PRETTIER) --write

.PHONY: generate
generate: ## Generate openapi.json and the provider documentation in docs/; commit the result
	go test -vet off ./clusterd/apiserver -run OpenAPI -update
	provider/generate-docs.sh

# The tests of the API server compare openapi.json.
.PHONY: check-generated
check-generated: ## Check that the generated documentation is up to date
	provider/generate-docs.sh --check

PLATFORMS ?= linux/amd64 linux/arm64 darwin/amd64 darwin/arm64 windows/amd64 windows/arm64

.PHONY: cross
cross: ## Build our programs for all PLATFORMS, into dist/; `make packages` adds runc
	@set -e; for platform in $(PLATFORMS); do \
		echo $$platform; os=$${platform%/*} arch=$${platform#*/}; \
		programs='$(addprefix ./,$(PROGRAMS))'; \
		test $$os != linux || programs="$$programs $(addprefix ./,$(NODE_PROGRAMS))"; \
		GOOS=$$os GOARCH=$$arch $(GOBUILD) -o dist/$${os}_$$arch/ $$programs; \
		test $$os != linux || GOOS=$$os GOARCH=$$arch $(GOBUILD) -o dist/$${os}_$$arch/ $(SHIM); \
	done

.PHONY: check-cross
check-cross: ## Build for one platform of each system, and compile the tests for macOS
	@$(MAKE) --no-print-directory cross PLATFORMS='linux/arm64 darwin/arm64 windows/amd64'
	GOOS=darwin GOARCH=arm64 go list -export -test -deps ./... >/dev/null

# packaging/build asks for the path of its tool.
.PHONY: nfpm
nfpm: $(NFPM)
	@echo $(CURDIR)/$<

.PHONY: packages
packages: $(NFPM) ## Build the Debian packages clusterd and nodeagent, into dist/ (ARCH=amd64 or arm64)
	@packaging/runc/build dist/linux_$(ARCH) $(ARCH)
	@$(MAKE) --no-print-directory cross PLATFORMS=linux/$(ARCH)
	packaging/build dist/linux_$(ARCH) '$(VERSION)' $(ARCH) dist

LINUX_ARCHS := $(patsubst linux/%,%,$(filter linux/%,$(PLATFORMS)))

.PHONY: release
release: ## Build and sign the release of the checked-out tag, into dist/release (SIGNING_KEY=FINGERPRINT EARLIER=SITE)
	@packaging/release/check '$(VERSION)'
	@set -e; for arch in $(LINUX_ARCHS); do ARCH=$$arch .ci/deps; packaging/runc/build dist/linux_$$arch $$arch; done
	@$(MAKE) --no-print-directory --silent cross $(NFPM)
	@SOURCE_DATE_EPOCH=$$(git log -1 --format=%ct) packaging/release/assemble dist '$(VERSION)' dist/release $(PLATFORMS)
	@packaging/release/notes '$(VERSION)' >dist/release/notes.md
	@echo 'The release $(VERSION) is in dist/release. Nothing was published: see Releases in CONTRIBUTING.md.'

.PHONY: release-draft
release-draft: ## Run `make release` with the versions that GitHub has, and upload it there as a draft; for the workflow
	@GITHUB=yes .ci/deps
	@packaging/release/github '$(VERSION)'

# Terraform and OpenTofu search the same directory, each for the address of its own registry.
# The installed package is a script that never changes, so that lock files stay valid for the next build.
PLUGINS    := $(HOME)/.terraform.d/plugins
REGISTRIES := registry.terraform.io registry.opentofu.org

.PHONY: install-local
install-local: build ## Make Terraform and OpenTofu use this build of the provider for this user, as version 0.1.0
	@mkdir -p "$(PLUGINS)"
	install bin/terraform-provider-clusterd "$(HOME)/.terraform.d/"
	@set -e; for registry in $(REGISTRIES); do \
		dir="$(PLUGINS)/$$registry/clusterd/clusterd/0.1.0/$(shell go env GOOS)_$(shell go env GOARCH)"; \
		mkdir -p "$$dir"; \
		install -v packaging/local-provider "$$dir/terraform-provider-clusterd_v0.1.0"; \
	done

.PHONY: clean
clean: ## Remove build results and caches
	rm -rf bin dist .cache
