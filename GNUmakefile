# Build, test and release tasks. `make` without a target lists them.

MODULE  := github.com/clusterd/terraform-provider-clusterd
VERSION ?= $(patsubst v%,%,$(shell git describe --tags --always --dirty 2>/dev/null || echo dev))
LDFLAGS := -s -w -X $(MODULE)/internal/daemon.version=$(VERSION)
# Without debug information the compiler is 10 % faster.
BARE    := -gcflags all=-dwarf=false
GOBUILD := CGO_ENABLED=0 go build -trimpath $(BARE) -ldflags '$(LDFLAGS)'
# The same flags as for the binaries, so that both share the build cache.
GORUN   := CGO_ENABLED=0 go run -trimpath $(BARE)
GOTEST  := CGO_ENABLED=0 go test -trimpath $(BARE) -vet off
# Without symbols, which race reports do not need, the tests link faster.
GORACE  := go test -race $(BARE) -ldflags=-s -vet off

# Example images with the real nginx.
IMAGES := .cache/images

# Tests with real containers and networks run as root.
SUDO   := $(if $(filter 0,$(shell id -u)),,sudo -E env "PATH=$$PATH")
ASROOT := $(if $(SUDO),-exec '$(SUDO)')

GOLANGCI := go run github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v2.15.0

.PHONY: help
help: ## List all tasks
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  \033[1m%-14s\033[0m %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: deps
deps: ## Install missing Debian packages (runc, curl, …)
	@.ci/deps

.PHONY: build
build: ## Build bin/clusterd, nodeagent, clusterd-shim, clusterd-init and terraform-provider-clusterd
	@mkdir -p bin
	$(GOBUILD) -o bin/ ./clusterd ./nodeagent ./nodeagent/clusterd-shim ./nodeagent/clusterd-init ./provider/terraform-provider-clusterd

.PHONY: images
images: ## Build the example images nginx:1.0 and nginx:2.0 from Debian packages
	@$(GORUN) ./examples/images -out $(IMAGES) nginx

.PHONY: images-test
images-test: images ## Build all images for tests: those of `make images`, postgres:15 and oven/bun:1.3
	@$(GORUN) ./examples/images -out $(IMAGES) postgres bun

.PHONY: demo
demo: deps build images ## Start a three-node cluster on this machine and apply examples/nginx
	@examples/nginx/demo.sh up

.PHONY: demo-down
demo-down: ## Remove the demo completely
	@examples/nginx/demo.sh down

.PHONY: dev
dev: build ## Start a local cluster, or any stopped parts of it
	@bin/clusterd dev up

# Tests that run in process with the race detector. Those that need root or real containers
# skip without them. The node test (nodeagent/supervisor) runs nginx, so it needs the
# images and runs separately.
# The order matters for the total time: the longest packages start first, and packages that
# mostly wait run beside ones that compute. Tests in virtual time (COMPUTING) need only CPU
# time, and use what the others leave idle.
# Tests of pure functions and of the source (PURE) run without the race detector, which makes
# them ten times slower. ./clusterd/controller runs the same controllers with it.
PURE      := ./clusterd/controller/app ./clusterd/controller/job ./nodeagent/pod/plan ./provider/internal/hcl ./internal/test/arch ./internal/test/guidetest
COMPUTING  = ./clusterd/apiserver $(filter-out $(PURE),$(filter ./clusterd/controller% ./clusterd/scheduler%,$(TESTED))) ./internal/reconcile ./provider
LONGEST   := ./clusterd/console ./internal/test/testcluster ./nodeagent/runtime/containerd ./clusterd/apiserver/internal/store ./clusterd/command
TESTED     = $(shell go list -f '{{if or .TestGoFiles .XTestGoFiles}}./{{slice .ImportPath (len "$(MODULE)/")}}{{end}}' ./...)
WAITING    = $(LONGEST) $(filter-out $(LONGEST) $(COMPUTING) $(PURE) ./internal/test/machinetest ./examples/% ./nodeagent/supervisor,$(TESTED))

# The garbage collector takes an eighth of the compiler's time, and a third of the time of
# the campaigns. Use more memory instead.
build test test-unit test-waiting test-computing test-campaigns testacc test-node test-e2e lint: export GOGC ?= 400

# Two groups in parallel: tests in real time, and tests that do not depend on it.
.PHONY: test
test: deps build ## Run all tests except `make lint`, like CI
	@$(MAKE) --no-print-directory -j3 lane-timed lane-patient

.PHONY: lane-timed
lane-timed:
	@$(MAKE) --no-print-directory test-waiting
	@$(MAKE) --no-print-directory images-test
	@$(MAKE) --no-print-directory -Otarget test-e2e test-node

.PHONY: lane-patient
lane-patient: images-test
	@nice $(MAKE) --no-print-directory testacc
	@nice $(MAKE) --no-print-directory test-computing

.PHONY: test-unit
test-unit: test-waiting test-computing ## Run unit, controller, contract and cluster tests, most of them with the race detector

.PHONY: test-waiting
test-waiting:
	$(GORACE) -timeout 15m $(ASROOT) $(WAITING)

.PHONY: test-computing
test-computing: test-campaigns
	$(GOTEST) -timeout 15m $(PURE)
	$(GORACE) -timeout 15m $(COMPUTING)

# The race detector would be too slow for this many seeds, so these tests skip with it.
.PHONY: test-campaigns
test-campaigns: ## Run the simulations of partitions, crashes and stale caches
	$(GOTEST) -timeout 15m -run 'TestSimulation$$|TestChaos$$|TestEachTickOnce$$|TestControllersTolerateFaults$$|TestCrashBetweenAnyTwoWrites$$' ./clusterd/controller

.PHONY: testacc
testacc: ## Test the provider with the real Terraform and an in-process cluster
	$(GOTEST) -timeout 25m -count 1 ./provider

.PHONY: test-machine
test-machine: build images-test test-node test-e2e ## Run all tests with real containers and network namespaces; needs root
	go test -timeout 10m -count 1 $(ASROOT) $(sort $(dir $(shell git ls-files '*_machine_test.go' | sed 's|^|./|')))

# Tests a node with real containers and the race detector, and the memory limit of the edge without it.
.PHONY: test-node
test-node:
	$(GORACE) -timeout 10m -count 1 $(ASROOT) ./nodeagent/supervisor
	$(GOTEST) -count 1 -run TestOneClientCannotExhaustTheMemory $(ASROOT) ./nodeagent/edge/process

.PHONY: test-e2e
test-e2e:
	$(GOTEST) -timeout 25m -count 1 $(ASROOT) ./internal/test/machinetest

.PHONY: test-vm
test-vm: export VM = yes
test-vm: deps build images ## Test the packages and the operator's guide in a virtual machine with Debian 12 and systemd; needs root, but no KVM
	@$(GORUN) $(ASROOT) ./internal/test/vmtest

.PHONY: bench
bench: build images ## Run the benchmarks of API, scheduler, plans and pod starts
	go test -run '^$$' -bench . -benchtime 1s -timeout 10m ./clusterd/...
	go test -run '^$$' -bench . -benchtime 3x -timeout 10m ./provider
	go test -run '^$$' -bench . -skip 'BenchmarkProxy(CPU|Memory)|PodStart/at-once=50' -benchtime 20x -timeout 10m $(ASROOT) ./nodeagent/...
	go test -run '^$$' -bench 'PodStart/at-once=50' -benchtime 3x -timeout 10m $(ASROOT) ./nodeagent/runtime/containerd
	@$(MAKE) --no-print-directory bench-edge

.PHONY: bench-edge
bench-edge: ## Compare the edge with haproxy, nginx and Caddy, and measure its memory
	@PROXIES=yes .ci/deps
	$(GOTEST) -run '^$$' -bench Proxy -benchtime 5x -timeout 10m $(ASROOT) ./nodeagent/edge

.PHONY: sim
sim: build ## Measure a large cluster with simulated nodes (SERVERS=1 NODES=1000 PODS=10000 RUN_NODES=300 RUN_PODS=3000)
	go test -run '^$$' -bench BareBinds -benchtime 3s ./clusterd/apiserver/internal/store
	go run ./internal/test/sim -bin bin -servers $(or $(SERVERS),1) -nodes $(or $(NODES),1000) -pods $(or $(PODS),10000) -run-nodes $(or $(RUN_NODES),300) -run-pods $(or $(RUN_PODS),3000)

.PHONY: chaos
chaos: build images ## Run long simulations of partitions and crashes (SEEDS=300), and kill real daemons (KILLS=30)
	CLUSTERD_SEEDS=$$(( $(or $(SEEDS),300) * 34 )) go test -count 1 -timeout 0 -run 'TestSimulation$$' ./clusterd/controller
	CLUSTERD_SEEDS=$(or $(SEEDS),300) go test -count 1 -timeout 0 -run 'TestChaos$$|TestCrashBetweenAnyTwoWrites$$' ./clusterd/controller
	CLUSTERD_KILLS=$(or $(KILLS),30) go test -count 1 -timeout 0 -v -run 'TestKills$$' $(ASROOT) ./internal/test/machinetest

.PHONY: soak
soak: build images ## Test failures of servers and nodes under load: crashes, partitions, full disks, power failures (CUTS=10), recovery, routes, and all servers stopped (OFF=5m)
	CLUSTERD_SOAK=1 CLUSTERD_CUTS=$(or $(CUTS),10) CLUSTERD_OFF=$(or $(OFF),5m) go test -count 1 -timeout 0 -v -run 'TestLeaders$$|TestPowerLoss$$|TestAllDisksFull$$|TestNodeFailures$$|TestExternalAddressFailover$$|TestDegradedNodeIsNotDead$$|TestServersReplaced$$|TestNodeAlone$$|TestServersOff$$|TestRoutes$$' $(ASROOT) ./internal/test/machinetest

# The previous build: the last tag, or a commit some changes ago.
PREVIOUS ?= $(shell git describe --tags --abbrev=0 HEAD~1 2>/dev/null || git rev-parse --short HEAD~30)

.PHONY: test-upgrade
test-upgrade: build images ## Test upgrades and downgrades of servers and nodes from an earlier build (PREVIOUS=REVISION) under load
	rm -rf .cache/previous && mkdir -p .cache/previous
	git archive $(PREVIOUS) | tar x -C .cache/previous
	$(MAKE) --no-print-directory -C .cache/previous build VERSION=$(PREVIOUS)
	CLUSTERD_SOAK=1 CLUSTERD_PREVIOUS=$(CURDIR)/.cache/previous/bin go test -count 1 -timeout 0 -v -run 'TestTwoBuilds$$' $(ASROOT) ./internal/test/machinetest

.PHONY: fuzz
fuzz: ## Run each fuzz test for a few seconds (FUZZTIME=10s)
	@git grep -n '^func Fuzz' -- '*_test.go' | sed -E 's|^(.*)/[^/]*:[0-9]+:func (Fuzz[A-Za-z0-9]*).*|\1 \2|' | while read dir name; do \
		go test -run '^$$' -fuzz "^$$name$$" -fuzztime $(or $(FUZZTIME),10s) -fuzzminimizetime 1s ./$$dir || exit 1; done

.PHONY: lint
lint: ## Run gofmt, terraform fmt, go vet and golangci-lint; `make fmt` fixes the format
	@test -z "$$(gofmt -l $$(git ls-files '*.go'))" || { gofmt -l $$(git ls-files '*.go'); echo 'not formatted: run make fmt'; exit 1; }
	@terraform fmt -check -recursive examples || { echo 'not formatted: run make fmt'; exit 1; }
	go vet ./...
	$(GOLANGCI) run ./...

.PHONY: fmt
fmt: ## Format Go and Terraform
	gofmt -w $$(git ls-files '*.go')
	terraform fmt -recursive examples

.PHONY: generate
generate: ## Generate openapi.json and the provider documentation in docs/; commit the result
	$(GOTEST) ./clusterd/apiserver -run OpenAPI -update
	provider/generate-docs.sh

.PHONY: check
check: lint generate test ## Run lint, generate and test, and check that generated files are up to date
	@git diff --exit-code -- clusterd/apiserver/openapi.json docs || { echo 'generated files are outdated: run make generate, and commit the result'; exit 1; }

.PHONY: cross
cross: ## Build for the other platforms, into dist/
	@set -e; for os in darwin windows; do for arch in amd64 arm64; do \
		suffix=; test $$os != windows || suffix=.exe; echo $$os/$$arch; \
		GOOS=$$os GOARCH=$$arch $(GOBUILD) -o dist/$${os}_$$arch/clusterd$$suffix ./clusterd; \
		GOOS=$$os GOARCH=$$arch $(GOBUILD) -o dist/$${os}_$$arch/terraform-provider-clusterd$$suffix ./provider/terraform-provider-clusterd; \
	done; done; for arch in amd64 arm64; do echo linux/$$arch; \
		for p in clusterd:./clusterd nodeagent:./nodeagent clusterd-shim:./nodeagent/clusterd-shim clusterd-init:./nodeagent/clusterd-init terraform-provider-clusterd:./provider/terraform-provider-clusterd; do \
			GOOS=linux GOARCH=$$arch $(GOBUILD) -o dist/linux_$$arch/$${p%%:*} $${p#*:}; done; done

.PHONY: packages
packages: build ## Build the Debian packages clusterd and nodeagent, into dist/
	packaging/build bin '$(VERSION)' $$(dpkg --print-architecture) dist

PLUGINS := $(HOME)/.terraform.d/plugins/registry.terraform.io/clusterd/clusterd

.PHONY: install-local
install-local: build ## Install the provider for this user as version 0.1.0
	@mkdir -p $(PLUGINS)/0.1.0/$(shell go env GOOS)_$(shell go env GOARCH)
	cp bin/terraform-provider-clusterd $(PLUGINS)/0.1.0/$(shell go env GOOS)_$(shell go env GOARCH)/terraform-provider-clusterd_v0.1.0

.PHONY: clean
clean: ## Remove build results and caches
	rm -rf bin dist .cache
