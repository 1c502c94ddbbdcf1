# Long tests and benchmarks. GNUmakefile includes this file, and `make help-long` lists its targets.
#
# A suite has parts, and each part is a target: `make soak` runs all of SOAK_PARTS, and `make soak PART=nodes` is the
# same as `make soak-nodes`. To add a part, write its target and add its name to the list of its suite.
# `make checklist` runs the parts of the first three lists before a release.

SOAK_PARTS  := servers nodes network domains releases workloads storage commits databases recovery
SOAK_PARTS  += postgres-cuts postgres-pauses postgres-fence postgres-moves programs restic containerd containerd-trixie
CHAOS_PARTS := controllers machines volumes plans waves rollouts
VM_PARTS    := install mixed commits own-code nights pods storage restarts cri docker upgrades removal
BENCH_PARTS := core edge edge-load storage databases overhead growth

# The build tag adds the long tests. The variable makes others repeat their steps and judge their speed.
LONG_TEST := CLUSTERD_TEST_LONG=yes go test -tags long -count 1 -timeout 0 $(ASROOT)

# $(call select-tests,NAME...) is the regular expression for these tests, whose names lack the prefix Test.
select-tests = '^Test($(subst $() ,|,$(strip $1)))$$'

soak-% chaos-% test-vm-% bench-%:
	@echo 'There is no part $@. To list the parts: make help-long' >&2; exit 2

# Tests use the programs of `make build`.
test-upgrade bench-storage bench-databases bench-overhead: export CLUSTERD_TEST_BIN := $(CURDIR)/bin
soak-% chaos-%: export CLUSTERD_TEST_BIN := $(CURDIR)/bin

##@ Soak tests; like all targets below, each needs the machine for itself

.PHONY: soak
soak: $(addprefix soak-,$(if $(RUN),selected,$(or $(PART),$(SOAK_PARTS)))) ## Test crashes, partitions, full disks and recovery under load (PART='servers nodes' RUN=REGEXP CUTS=10 RELEASES=10)

# TESTS names the tests that a part runs in these packages. Each test that does more here than in test-all must be in
# exactly one part, which a test in internal/test/arch checks.
SOAKED := ./internal/test/machinetest ./nodeagent/volume ./internal/disk/restic ./clusterd/controller/notification
SOAKED += ./nodeagent/edge ./clusterd/command

soak-servers: ## Leader changes, power loss, full disks, floods and the recovery of servers (21 min)
soak-servers: TESTS := Leaders PowerLoss ServersReplaced RecoverWholeCluster AllDisksFull Floods
soak-nodes: ## Failures of nodes, and pools (22 min)
soak-nodes: TESTS := Machine NodeFailures NodePowerLoss NodeAlone DegradedNodeIsNotDead Pool PoolChurn
soak-network: ## Tunnels, external addresses, routes, load balancers and logins (9 min)
soak-network: TESTS := Networks ExternalAddresses ExternalAddressFailover Routes HTTP3Failover OAuth2Proxy LoadBalancers Glewlwyd
soak-domains: ## Times and memory with DOMAINS=1000 domains of customers and ten times as many, and a flood of unknown names (14 min)
soak-domains: TESTS := ManyDomains
soak-domains: export CLUSTERD_DOMAINS := $(DOMAINS)
soak-releases: ## Good and bad releases (20 min)
soak-releases: TESTS := GoodReleases BadReleases FrontEndReleases
soak-workloads: ## Updates under load, synchronous servers, and scaling by a queue (10 min)
soak-workloads: TESTS := Workloads SynchronousServers WorkersFollowTheirQueue
soak-storage: ## Volumes, backups, moves and CSI drivers (21 min)
soak-storage: TESTS := State Backups Drivers PostgresModuleBackups ShadowUnderWrites
soak-commits: ## 240 power cuts of a disk with a volume (3 min)
soak-commits: TESTS := CommitsSurvivePowerCuts
soak-databases: ## Quorums, Redis, a major upgrade, and postgres-ha with asynchronous commits (15 min)
soak-databases: TESTS := Quorum RedisHA PostgresModuleChanges PostgresHALosesAsynchronousCommits
soak-recovery: ## Backups and the recovery of postgres-ha (28 min)
soak-recovery: TESTS := PostgresHARecovery PostgresHACopy
soak-postgres-cuts: ## Power cuts of postgres-ha (16 min)
soak-postgres-cuts: TESTS := PostgresHASurvivesPowerCuts
soak-postgres-pauses: ## Its partitions, pauses and crashes (16 min)
soak-postgres-pauses: TESTS := PostgresHASurvivesPauses
soak-postgres-fence: ## Faults after which its previous primary is alive (12 min)
soak-postgres-fence: TESTS := PostgresHAKeepsOnePrimary
soak-postgres-moves: ## Its updates, drains and lost disks (16 min)
soak-postgres-moves: TESTS := PostgresHASurvivesReplacements
soak-programs: ## Compose stacks, a registry, Vault, ntfy, a log collector and mixed runtimes (23 min)
soak-programs: TESTS := Compose ImportedStack LogShipping Ntfy PrivateRegistry Vault Runtimes

# RUN selects its tests, even if the environment has a variable TESTS.
soak-selected: TESTS :=

# These parts share one recipe. Those of restic and containerd have their own.
SOAK_TARGETS := $(addprefix soak-,selected $(filter-out containerd% restic,$(SOAK_PARTS)))

.PHONY: $(SOAK_TARGETS)
soak-network soak-selected: .cache/balancers .cache/glewlwyd .cache/conda/traefik
$(SOAK_TARGETS): $(addprefix .cache/conda/,seaweedfs ntfy oauth2-proxy vault terraform-provider-vault)
$(SOAK_TARGETS): deps build images-test $(addprefix .cache/,bind compose registry otelcol)
	@$(BUILD_IMAGES) wsgi etcd redis redis-exporter rabbitmq postgres-ha next-postgres node-postgres socketio
	CLUSTERD_CUTS=$(CUTS) CLUSTERD_RELEASES=$(RELEASES) $(LONG_TEST) -v -p 1 -parallel 1 \
		-run $(if $(TESTS),$(call select-tests,$(TESTS)),'$(value RUN)') $(SOAKED)

# It runs all tests of the package. TESTS has those that do more here. go has its full path, because /usr/bin may have
# another one.
.PHONY: soak-restic
soak-restic: ## The tests of restic with Debian's version, with 0.18 and with 0.20
soak-restic: TESTS := FirstBackupSurvivesCuts
soak-restic: deps .cache/conda/seaweedfs .cache/conda/restic $(RESTIC)
	set -e; for dir in /usr/bin '$(CURDIR)/.cache/conda/restic/bin' '$(CURDIR)/$(dir $(RESTIC))'; do \
		"$$dir/restic" version; \
		PATH="$$dir:$$PATH" CLUSTERD_TEST_LONG=yes \
			'$(shell command -v go)' test -tags long -count 1 -timeout 0 ./internal/disk/restic; \
	done

.PHONY: soak-containerd soak-containerd-trixie
soak-containerd: ## The runtime's tests with the machine's containerd, CRI and Docker (11 min)
soak-containerd-trixie: ## The same with those of Debian 13 (12 min)
soak-containerd-trixie: export CLUSTERD_TEST_SUITE := trixie
soak-containerd soak-containerd-trixie: deps build images-test .cache/installed/trixie
	CLUSTERD_TEST_RUNTIME=containerd $(LONG_TEST) -parallel 1 -skip 'TestCRI|TestShortConformance' ./nodeagent/runtime/containerd
	$(LONG_TEST) -run TestCRI ./nodeagent/runtime/containerd
	CLUSTERD_TEST_RUNTIME=docker $(LONG_TEST) -parallel 1 -run $(call select-tests,Conformance) ./nodeagent/runtime/containerd
	$(if $(CLUSTERD_TEST_SUITE),$(LONG_TEST) -run 'TestState$$/image_from_Docker' ./internal/test/machinetest)

##@ Simulations

# The simulations trade memory for less time in the garbage collector.
chaos-%: export GOGC ?= 400

.PHONY: chaos
chaos: $(addprefix chaos-,$(or $(PART),$(CHAOS_PARTS))) ## Run long simulations of partitions and crashes (PART=volumes SEEDS=300)

# $(call simulate,FACTOR,NAME...) runs tests with FACTOR times SEEDS seeds. The package follows.
SEEDS ?= 300
simulate = CLUSTERD_SEEDS=$$(( $(SEEDS) * $1 )) go test -count 1 -timeout 0 -run $(call select-tests,$2)
CHECK_PROPERTIES = go test -count 1 -timeout 0 ./clusterd/controller/app ./clusterd/controller/job -rapid.checks $$(( $(SEEDS) * 34 ))

.PHONY: $(CHAOS_PARTS:%=chaos-%)
chaos-controllers: ## Failures, stalls and crashes of leaders (11 min)
	$(call simulate,1,Chaos Stalls CrashBetweenAnyTwoWrites) ./clusterd/controller

chaos-machines: ## Partitions, cloned machines, devices, pools, and the effects of changes (22 min)
	$(call simulate,34,Simulation) ./clusterd/controller
	$(call simulate,1,SimulationOfDevices EffectsNameWhatCannotHeal DryRunNamesWhoLosesPods) ./clusterd/controller
	$(call simulate,2,Histories) ./clusterd/controller/pool
	$(call simulate,7,AccidentsOfMachines) ./clusterd/apiserver/internal/membership

chaos-volumes: ## Accidents of disks, moves, quorums and drivers (13 min)
	$(call simulate,4,DiskAccidents) ./clusterd/controller
	$(call simulate,1,MoveAccidents QuorumAccidents DriverAccidents) ./clusterd/controller

chaos-plans: ## Invariants of the plans of apps and jobs (8 min)
	$(CHECK_PROPERTIES) -run Invariants

chaos-waves: ## Properties of waves (8 min)
	$(CHECK_PROPERTIES) -run Wave -skip Invariants

chaos-rollouts: ## The other properties of apps and jobs (8 min)
	$(CHECK_PROPERTIES) -skip 'Invariants|Wave'

##@ Game day, upgrades, and other versions of Terraform

.PHONY: gameday
gameday: TESTS := Gameday
gameday: deps build images .cache/conda/seaweedfs ## Judge one real cluster during random operations and faults (28 min; MINUTES=20 SEED=1 BURSTS='release@4 hang-disk:leader@10+70')
	@$(BUILD_IMAGES) postgres-ha
	CLUSTERD_TEST_BIN='$(CURDIR)/bin' CLUSTERD_MINUTES=$(MINUTES) CLUSTERD_SEED=$(SEED) CLUSTERD_BURSTS='$(BURSTS)' \
		$(LONG_TEST) -v -run $(call select-tests,$(TESTS)) ./internal/test/machinetest

# The baseline: the build whose users must be able to upgrade.
PREVIOUS ?= $(shell cat internal/test/baseline/commit)

.PHONY: test-upgrade
test-upgrade: TESTS := UpgradeBuilds UpgradeCommand VersionsMeet
test-upgrade: deps build images ## Test upgrades and downgrades under load, from the baseline and against a later one (10 min; PREVIOUS=REVISION)
	@git cat-file -e '$(PREVIOUS)' || { echo 'This clone lacks the commit $(PREVIOUS): run git fetch --unshallow' >&2; exit 1; }
	rm -rf .cache/previous && mkdir -p .cache/previous
	git archive $(PREVIOUS) | tar x -C .cache/previous
	$(MAKE) -C .cache/previous build VERSION=$(PREVIOUS)
	CLUSTERD_PREVIOUS=$(CURDIR)/.cache/previous/bin $(LONG_TEST) -v -run $(call select-tests,$(TESTS)) ./internal/test/machinetest

ANY_TOFU := $(or $(shell command -v tofu),$(TOFU))

.PHONY: test-provider-tofu test-provider-newest
test-provider-tofu: $(ANY_TOFU) ## The provider's tests with OpenTofu (9 min)
	@$(MAKE) test-provider TERRAFORM='$(abspath $<)'

test-provider-newest: .cache/conda/terraform ## The same with a Terraform that has queries and actions (10 min)
	@$(MAKE) test-provider TERRAFORM='$(abspath $<)/bin/terraform'

##@ Virtual machines

.PHONY: test-vm
test-vm: $(addprefix test-vm-,$(or $(PART),$(VM_PARTS))) ## Test clusterd install, the guide Your own code and a release in virtual machines; needs no KVM (PART=pods STEPS='install|first app' ARCH=arm64)

# What the machines of an architecture need. The disk comes first, because its script registers qemu-user.
.PHONY: vm-amd64 vm-arm64
vm-amd64 vm-arm64: vm-%: deps $(NFPM)
	@.ci/deps vm $*
	@.ci/as-root internal/test/vmtest/image.sh .cache/vm/$*/bookworm bookworm $*
	@$(BUILD_IMAGES) -arch $* -out .cache/images/$* nginx postgres apt

.PHONY: test-vm-install
test-vm-install: TESTS := Install
test-vm-install: vm-$(ARCH) ## The quick start and a pool, on Debian 12 and 13 (25 min)
	@.ci/as-root internal/test/vmtest/image.sh .cache/vm/$(ARCH)/trixie trixie $(ARCH)
	$(LONG_TEST) -v -run $(call select-tests,$(TESTS)) ./internal/test/vmtest -arch $(ARCH)

.PHONY: test-vm-mixed
test-vm-mixed: TESTS := MixedArchitectures
test-vm-mixed: vm-amd64 vm-arm64 ## The quick start on arm64, and a second node with amd64 (23 min)
	$(LONG_TEST) -v -run $(call select-tests,$(TESTS)) ./internal/test/vmtest

.PHONY: test-vm-commits
test-vm-commits: TESTS := PostgresSurvivesPowerCuts
test-vm-commits: vm-$(NATIVE) ## Ten power cuts under PostgreSQL, with a disk that loses what was not flushed (8 min)
	$(LONG_TEST) -v -run $(call select-tests,$(TESTS)) ./internal/test/vmtest

test-vm-own-code: ## The guide Your own code, on a small machine with the defaults of Ubuntu (28 min)
test-vm-own-code: TESTS := OwnCodeReleases
test-vm-nights: ## The same machine with unattended upgrades, an alert and a reboot (23 min)
test-vm-nights: TESTS := OwnCodeAtNight

.PHONY: test-vm-own-code test-vm-nights
test-vm-own-code test-vm-nights: deps build images-test $(NFPM) .cache/conda/seaweedfs
	@.ci/deps vm
	@.ci/as-root internal/test/vmtest/image.sh .cache/vm/$(NATIVE)/rented trixie $(NATIVE) rented
	$(LONG_TEST) -v -run $(call select-tests,$(TESTS)) ./internal/test/vmtest

test-vm-pods: ## A release that is installed by hand: limits, user namespaces and tunnels (18 min)
test-vm-storage: ## Its volumes, backups, moves and CSI drivers (13 min)
test-vm-restarts: ## Its restarts, reboots and a power cut (19 min)
test-vm-cri: ## Its pods on CRI (19 min)
test-vm-docker: ## Its pods on Docker, behind ufw (19 min)
test-vm-upgrades: ## Its upgrades, by apt and by clusterd upgrade (21 min)
test-vm-removal: ## Its removal, and cloud-init (16 min)

# They build OpenTofu if PATH has none. A machine of another architecture could not run it.
RELEASE_TARGETS := $(addprefix test-vm-,pods storage restarts cri docker upgrades removal)

.PHONY: $(RELEASE_TARGETS)
$(RELEASE_TARGETS): vm-$(ARCH) $(CYCLONEDX) $(if $(filter $(NATIVE),$(ARCH)),$(ANY_TOFU))
	@$(MAKE) cross PLATFORMS=linux/$(ARCH) DIST=.cache/vm
	@packaging/runc/build .cache/vm/linux_$(ARCH) $(ARCH)
	@go run $(ASROOT) ./internal/test/vmtest -arch $(ARCH) -part $(@:test-vm-%=%) -tofu '$(ANY_TOFU)' -run '$(value STEPS)'

.PHONY: test-install-here
test-install-here: packages ## Install a cluster on this machine for good, and apply the first app; only for a disposable one (CI=true)
	.ci/install-here

##@ Benchmarks

.PHONY: bench
bench: $(addprefix bench-,$(or $(PART),$(BENCH_PARTS))) ## Run the benchmarks, except bench-peers and sim (PART='core edge')

# SeaweedFS is the S3 server.
bench-storage bench-databases: .cache/conda/seaweedfs

.PHONY: bench-core
bench-core: deps build images ## API, scheduler, plans, pod starts and sleeping apps
	go test -run '^$$' -bench . -benchtime 1s -timeout 10m ./clusterd/...
	go test -run '^$$' -bench . -benchtime 3x -timeout 10m ./provider
	go test -run '^$$' -bench . -skip 'BenchmarkProxy(CPU|Memory)|BusyNeighbors|Overhead|PodStart/at-once=50' -benchtime 20x -timeout 10m $(ASROOT) ./nodeagent/...
	go test -run '^$$' -bench 'PodStart/at-once=50' -benchtime 3x -timeout 10m $(ASROOT) ./nodeagent/runtime/containerd
	go test -run '^$$' -bench Wake -benchtime 9x -timeout 10m $(ASROOT) ./internal/test/machinetest

.PHONY: bench-edge
bench-edge: PROXIES := $(CURDIR)/.cache/proxies/usr
bench-edge: .cache/proxies .cache/conda/traefik ## The edge beside HAProxy, nginx, Traefik, Caddy and the floors of net/http, and its memory
	go test -run '^$$' -bench Proxy -benchtime 5x -timeout 10m \
		-exec "'$(CURDIR)/.ci/as-root' env 'PATH=$(PROXIES)/bin:$(PROXIES)/sbin:$(CURDIR)/.cache/conda/traefik/bin:$$PATH' 'LD_LIBRARY_PATH=$(PROXIES)/lib/$$(uname -m)-linux-gnu'" ./nodeagent/edge

.PHONY: bench-edge-load
bench-edge-load: ## A visitor of the edge beside two addresses with 150,000 streams each; needs two CPUs (4 min)
	go test -run '^$$' -bench BusyNeighbors -benchtime 1x -timeout 10m $(ASROOT) ./nodeagent/edge/process

# Tracking, a move and backups of 2 GiB of PostgreSQL under pgbench, beside cp. A copy for another namespace, beside
# restic restore.
.PHONY: bench-storage
bench-storage: deps build images-test ## Moves, backups and copies of a volume
	go test -run '^$$' -bench Storage -benchtime 1x -timeout 30m $(ASROOT) ./internal/test/machinetest

.PHONY: bench-databases
bench-databases: deps build images ## Failovers and updates of postgres-ha, and pgbench through its service
	@$(BUILD_IMAGES) postgres-ha node-postgres
	$(LONG_TEST) -v -run '^$$' -bench PostgresHA -benchtime 1x ./internal/test/machinetest

.PHONY: bench-overhead
bench-overhead: deps build images .cache/postgresql ## Volumes, exec checks, DNS and routes, each beside its floor (RUN=Volume, Checks, DNS or Routes)
	$(LONG_TEST) -p 1 -v -run '^$$' -bench 'Overhead$(value RUN)' -benchtime 1x \
		./nodeagent/volume ./nodeagent/network/dns ./internal/test/machinetest

# It fails if ten times the size costs more than twelve times as much.
.PHONY: bench-growth
bench-growth: build ## Commands, Terraform and the console at two sizes (RUN=REGEXP)
	go run ./internal/test/growth -bin bin -run '$(value RUN)'

.PHONY: bench-peers
bench-peers: deps build images ## Compare clusterd with Kubernetes (KUBERNETES=DIR ROUNDS=5 ROWS=scale,roll12 ONLY=clusterd)
	@go run $(ASROOT) ./internal/test/peers -kubernetes '$(KUBERNETES)' -rounds $(or $(ROUNDS),5) -rows '$(ROWS)' \
		-terraform '$(TERRAFORM_PROGRAM)' $(if $(ONLY),-only '$(ONLY)')

.PHONY: sim
sim: build ## Measure a large, busy cluster with simulated nodes (SERVERS=1 NODES=1000 APPS=3000 ROUNDS=3 PHASES=busy)
	go run $(if $(findstring node,$(PHASES)),$(ASROOT)) ./internal/test/sim -bin bin -servers $(or $(SERVERS),1) \
		-nodes $(or $(NODES),1000) -apps $(or $(APPS),3000) -rounds $(or $(ROUNDS),3) \
		$(if $(PHASES),-phases '$(PHASES)') -profiles '$(PROFILES)'

##@ Pictures

.PHONY: recording
recording: deps build images $(VHS) ## Record docs/images/release.gif for the README on a real cluster; needs Terraform and the font DejaVu Sans Mono
	@.ci/as-root env 'PATH=$(CURDIR)/$(dir $(VHS)):'"$$PATH" packaging/recording/record docs/images/release.gif
