# Installs the tools of our tasks, and the programs that tests need. GNUmakefile includes this file.
# A task names what it needs as a prerequisite, such as $(GOLANGCI) or .cache/conda/vault.

# The path of a Go tool has its package and version, so a new version is installed when you change the path.
GOTESTSUM := .cache/tools/gotest.tools/gotestsum@v1.13.0/gotestsum
GOLANGCI  := .cache/tools/github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v2.16.0/golangci-lint
NFPM      := .cache/tools/github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.49.1/nfpm
CYCLONEDX := .cache/tools/github.com/CycloneDX/cyclonedx-gomod/cmd/cyclonedx-gomod@v1.10.0/cyclonedx-gomod
VULNCHECK := .cache/tools/golang.org/x/vuln/cmd/govulncheck@v1.11.0/govulncheck
RESTIC    := .cache/tools/github.com/restic/restic/cmd/restic@v0.20.0/restic
TOFU      := .cache/tools/github.com/opentofu/opentofu@v1.13.15/tofu
PRETTIER  := npx --yes prettier@3.10.3 --log-level warn 'clusterd/console/web/**/*.js' 'packaging/site/*.js'
TSC       := npx --yes --loglevel error --package typescript@7.1.2 tsc

# An installed ShellCheck, such as Debian's, spares `make lint` the need for micromamba.
SHELLCHECK := $(or $(shell command -v shellcheck),.cache/conda/shellcheck/bin/shellcheck)

# gotestsum only prints, so optimizing it would cost more time than it saves.
$(GOTESTSUM): TOOL_FLAGS := -gcflags 'all=-dwarf=false -N -l' -gcflags std=-dwarf=false
INSTALL_TOOL = GOGC=400 GOBIN='$(CURDIR)/$(@D)' go install $(TOOL_FLAGS) -ldflags '-s -w' $(@D:.cache/tools/%=%)
$(GOTESTSUM) $(NFPM) $(CYCLONEDX) $(VULNCHECK) $(RESTIC):
	$(INSTALL_TOOL)

# Compiling the linter takes minutes, so conda-forge's build of the same version is tried first.
# An older one will not do: 2.12 takes findings from the cache of another checkout, and then misses their //nolint.
$(GOLANGCI):
	@mkdir -p $(@D)
	{ internal/test/installed/unpack-conda .cache/conda/$(@F) $(lastword $(subst @v, ,$(@D))) >/dev/null 2>&1 && \
		mv .cache/conda/$(@F)/bin/$(@F) $@; } || $(INSTALL_TOOL)

# `go install` refuses OpenTofu, because its go.mod replaces a module. Without inlining it compiles faster.
# The download of the module lacks OpenTofu's copy of go-getter, so a copy of go.mod selects the original.
$(TOFU): SOURCE = $$(go env GOMODCACHE)/$(@D:.cache/tools/%=%)
$(TOFU):
	@echo 'Building OpenTofu from source, which takes several minutes. A tofu in PATH would be used instead.'
	go mod download $(@D:.cache/tools/%=%)
	@mkdir -p $(@D)
	grep -v '=> ./go-vendor/' "$(SOURCE)/go.mod" >$(@D)/go.mod
	install -m 644 "$(SOURCE)/go.sum" $(@D)
	GOGC=400 go build -C "$(SOURCE)" -mod=mod -modfile '$(CURDIR)/$(@D)/go.mod' -ldflags '-s -w' \
		-gcflags 'all=-dwarf=false -l' -gcflags std=-dwarf=false -o '$(CURDIR)/$@' ./cmd/tofu

bin/tofu: $(TOFU)
	@mkdir -p bin
	ln -sf ../$< $@

# Daemons of tests are unpacked, not installed. The stem is a suite of Debian; "default" is that of the machine.
.cache/installed/%: internal/test/installed/unpack
	@.ci/deps
	@$< $@ $(filter-out default,$*)
	@touch $@

.cache/bind: PACKAGES := bind9
.cache/balancers: PACKAGES := haproxy nginx libnginx-mod-stream
.cache/glewlwyd: PACKAGES := glewlwyd sqlite3
.cache/proxies: PACKAGES := haproxy nginx caddy nghttp2-client
.cache/postgresql: PACKAGES := postgresql
.cache/registry: PACKAGES := docker-registry
.cache/compose: PACKAGES := docker-compose
.cache/compose: FROM_SUITE := trixie # bookworm has only Compose 1
.cache/balancers .cache/glewlwyd .cache/bind .cache/proxies .cache/postgresql .cache/registry .cache/compose: internal/test/installed/unpack
	@.ci/deps
	@PACKAGES='$(PACKAGES)' $< $@ $(FROM_SUITE)
	@touch $@

# Programs that Debian lacks come from conda-forge.
.cache/conda/%: internal/test/installed/unpack-conda
	@$< $@
	@touch $@

.cache/conda/shellcheck/bin/shellcheck: .cache/conda/shellcheck ;

.cache/otelcol: $(wildcard internal/test/installed/otelcol/*)
	GOGC=400 go build -C $(<D) -ldflags '-s -w' -gcflags 'all=-dwarf=false -l' -gcflags std=-dwarf=false -o '$(CURDIR)/$@/otelcol'
	@touch $@

# VitePress has the version in packaging/site/package.json. None of its packages needs to run a script to be installed.
.cache/site/node_modules: packaging/site/package.json packaging/site/package-lock.json
	@mkdir -p $(@D)
	@cp $^ $(@D)
	npm ci --prefix $(@D) --ignore-scripts --no-audit --no-fund
	@touch $@

# VHS needs ttyd and FFmpeg with their libraries, which cannot be moved, as unpack-conda would do.
VHS := .cache/vhs/0.10.0/bin/vhs
$(VHS):
	micromamba create --quiet --yes --override-channels --channel conda-forge \
		--prefix '$(CURDIR)/$(@D:/bin=)' vhs==$(notdir $(@D:/bin=))
