# The everyday commands. Everything that CI does is here: .ci/run is make lint test test-clients RACE=1.

SHELL       := /bin/bash
.SHELLFLAGS := -eo pipefail -c

GO        ?= go
BENCHTIME ?= 300ms
COUNT     ?= 6
FUZZTIME  ?= 20s
SEED      ?= 1
SEEDS     ?= 100
SECONDS   ?= 30
RUNS      ?= 2
FAILOVERS ?= 200
TOOLS     := .ci/tools/go.mod
DEBIAN    := curl gcc git iproute2 libc6-dev openssl python3 python3-pymacaroons swtpm swtpm-tools systemd tpm2-tools

TARGETS   := linux/amd64 linux/arm64 darwin/amd64 darwin/arm64 windows/amd64
CHECK     := ./capability/... ./caveats ./caveats/pop ./guard/... ./authority/api ./authority/client ./authority/replica ./authority/state

# Where clients/install puts them: not below this directory, for they hold Go files too.
CLIENTS   := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/writ-clients

.DEFAULT_GOAL := help
.PHONY: help demo build build-policy check test test-clients lint vuln release bench bench-attest bench-broker bench-grants bench-cluster bench-gateway bench-log bench-watch fuzz cover setup chaos

help: ## list the targets
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/\1\t\2/p' $(MAKEFILE_LIST) | expand -t 15

demo: build ## the main job for real, on one node: issue, narrow, forward, spend, revoke, attest, audit
	bin/writ demo

build: ## build bin/writ, one static binary
	CGO_ENABLED=0 $(GO) build -trimpath -o bin/writ ./cmd/writ

build-policy: ## build bin/writ-policy, which a node needs for a Rego policy of your own
	CGO_ENABLED=0 $(GO) -C cmd/writ-policy build -trimpath -o $(CURDIR)/bin/writ-policy .

# RACE=1 runs the tests under the race detector, which takes twice as long. It leaves out the
# arithmetic of signatures and key exchanges, which shares no memory.
ARITHMETIC := $(addprefix crypto/internal/fips140/,edwards25519/... mlkem nistec/... bigmod)
RACED = $(if $(RACE),-race -gcflags=all=-dwarf=false $(ARITHMETIC:%=-gcflags=%=-race=false))

# The compiler spends much of its time on garbage otherwise.
test check lint: export GOGC = 400

# Most tests wait a lot, so four packages run at a time.
test: setup ## vet, and run every test; with RACE=1 under the race detector
	@test -z "$$(gofmt -l .)" || { gofmt -l .; echo 'run gofmt -w on these'; exit 1; }
	$(GO) vet ./...
	GORACE=atexit_sleep_ms=0 $(GO) test -vet=off -p 4 -timeout 30m $(RACED) ./...

check: ## vet, and the tests that need Go alone: run it after each change
	@test -z "$$(gofmt -l .)" || { gofmt -l .; echo 'run gofmt -w on these'; exit 1; }
	$(GO) vet ./...
	$(GO) test $(CHECK)

vuln: ## look the dependencies up in Go's vulnerability database, which has to be reachable
	$(GO) tool -modfile=$(TOOLS) govulncheck ./...
	$(GO) tool -modfile=$(TOOLS) govulncheck -C cmd/writ-policy ./...

release: ## build dist/: the same bytes wherever this commit is built, and their checksums
	@rm -rf dist; mkdir dist
	@version=$$(git describe --tags --always --dirty); for target in $(TARGETS); do \
	  os=$${target%/*}; arch=$${target#*/}; exe=; test $$os != windows || exe=.exe; \
	  echo "dist/writ-$$version-$$os-$$arch$$exe"; \
	  CGO_ENABLED=0 GOFLAGS= GOOS=$$os GOARCH=$$arch $(GO) build -trimpath -ldflags=-buildid= \
	    -o dist/writ-$$version-$$os-$$arch$$exe ./cmd/writ; \
	  CGO_ENABLED=0 GOFLAGS= GOOS=$$os GOARCH=$$arch $(GO) -C cmd/writ-policy build -trimpath -ldflags=-buildid= \
	    -o $(CURDIR)/dist/writ-policy-$$version-$$os-$$arch$$exe .; \
	done; cd dist && sha256sum writ-* > SHA256SUMS

test-clients: build build-policy bin/nginx bin/caddy ## run other people's clients and proxies against a real authority: MCP's SDKs and Inspector, curl, nginx
	clients/install "$(CLIENTS)"
	CLIENTS="$(CLIENTS)" $(GO) test -count 1 -tags clients -timeout 20m ./clients

lint: ## run the linters of .golangci.yml, pinned in .ci/tools, and check the manifests against Kubernetes' types, the dashboard against Grafana's
	$(GO) tool -modfile=$(TOOLS) golangci-lint run ./...
	for os in darwin windows; do GOOS=$$os $(GO) vet ./cmd/writ ./authority/grant ./authority/secrets ./internal/local $(CHECK); done
	CGO_ENABLED=0 $(GO) -C cmd/writ-policy vet -trimpath .
	cd .ci/manifests && $(GO) run . $(CURDIR)/deploy/kubernetes/*.yaml $(CURDIR)/deploy/grafana/writ.json

BENCH = $(GO) test -run '^$$' -benchmem -benchtime $(BENCHTIME) -count $(COUNT)

bench: ## run the benchmarks side by side and print the tables of docs/benchmarks.md
	@: > bench.out
	$(BENCH) -cpu 1 -bench 'Verify|Discharge|Caveats|Refusal' ./capability | tee -a bench.out
	$(BENCH) -cpu 1,2 -bench Parallel ./capability | tee -a bench.out
	$(BENCH) -cpu 1 -bench 'LookupMiss|Handler|RequestHash' ./capability/revocation ./guard ./caveats | tee -a bench.out
	$(BENCH) -cpu 2 -bench Spend ./authority/replica | tee -a bench.out
	$(GO) tool -modfile=$(TOOLS) benchstat bench.out
	@$(GO) run ./internal/benchtable bench.out

bench-attest: setup ## measure proofs and attestation against software TPMs and print the table of docs/attestation.md
	@: > bench.out
	$(BENCH) -cpu 1 -benchtime 6400x -bench Proofs ./guard | tee -a bench.out
	$(BENCH) -cpu 1 -bench Evidence ./caveats/attest/verifier | tee -a bench.out
	$(GO) test -run '^$$' -benchtime 400x -cpu 2 -bench Attest ./authority/wallet | tee -a bench.out
	@$(GO) run ./internal/benchtable -attest bench.out

bench-broker: build-policy ## measure the processor time of a token exchange beside a bare issue
	$(GO) test -run '^$$' -bench Broker -benchtime 5000x ./authority/trust

bench-grants: build ## measure the processor time of a node while 1,000 agents renew their tokens (90 s)
	$(GO) test -run '^$$' -bench ThousandAgents -benchtime 150x ./authority/grant

bench-cluster: build ## measure a cluster of three nodes on this machine and print the table of docs/benchmarks.md (root)
	$(GO) run ./internal/clusterbench -failovers $(FAILOVERS)

bench-gateway: build ## measure the gateway beside a bare reverse proxy
	$(GO) run ./internal/gatewaybench
	$(GO) test -run '^$$' -bench RunStart -benchtime 50x ./cmd/writ
	$(GO) test -run '^$$' -bench Connect ./guard/gateway/mcpproxy

bench-watch: build ## measure use reports, detectors and the console
	$(GO) test -run '^$$' -bench Console -benchtime 10x ./authority/broker/console
	$(BENCH) -cpu 1 -bench Export ./authority/export
	$(BENCH) -cpu 1 -bench Reports ./guard ./internal/report ./authority/uses
	$(GO) test -run '^$$' -bench Observe ./authority/internal/detect
	$(GO) run ./internal/clusterbench -only stop -revocations 100

bench-log: ## measure the log store beside raft-boltdb (tuned) and a bare fsync
	@: > bench.out
	$(BENCH) -cpu 2 -bench 'Append|Propose|ReadIndex' ./raftstore/... | tee -a bench.out
	$(GO) tool -modfile=$(TOOLS) benchstat bench.out

fuzz: ## run every fuzz target for FUZZTIME each (20s)
	@set -e; for p in $$($(GO) list ./...); do \
	  for f in $$($(GO) test -list '^Fuzz' $$p | grep '^Fuzz' || true); do \
	    echo "$$p $$f"; $(GO) test -run '^$$' -fuzz "^$$f\$$" -fuzztime $(FUZZTIME) $$p; \
	  done; \
	done

chaos: setup ## run the fault campaign: SEEDS seeds (100) from SEED (1) simulated, planted bugs, then RUNS seeds (2) of SECONDS (30) on real processes, as root
	$(GO) test -count 1 -tags chaos -timeout 0 -v -run 'TestCampaign|TestPlanted' ./internal/chaos -chaos.seed $(SEED) -chaos.seeds $(SEEDS)
	$(GO) test -count 1 -tags chaos -timeout 0 -v -run 'TestCampaign|TestExpired|TestRestored' ./internal/chaos/process \
	  -process.seed $(SEED) -process.seeds $(RUNS) -process.time $(SECONDS)s

cover: setup ## measure the tests' coverage, over package borders
	$(GO) test -timeout 9m -coverpkg=./... -coverprofile=cover.out ./...
	$(GO) tool cover -func=cover.out | tail -1

setup: bin/promtool ## install the Debian packages that tests need, where they are missing
	@dpkg -s $(DEBIAN) >/dev/null 2>&1 || { \
	  sudo=; test "$$(id -u)" = 0 || sudo=sudo; \
	  $$sudo apt-get update -q && $$sudo apt-get install -qy --no-install-recommends $(DEBIAN); }

# Out of Debian's packages, which would come with services that start.
bin/promtool: PACKAGE = prometheus
bin/nginx: PACKAGE = nginx
bin/caddy: PACKAGE = caddy
bin/promtool bin/nginx bin/caddy:
	@mkdir -p bin; dir=$$(mktemp -d); trap 'rm -rf $$dir' EXIT; cd $$dir; \
	get() { apt-get -o APT::Sandbox::User= download -q $(PACKAGE); }; \
	get 2>/dev/null || { sudo=; test "$$(id -u)" = 0 || sudo=sudo; $$sudo apt-get update -q; get; }; \
	dpkg-deb --fsys-tarfile $(PACKAGE)_*.deb | tar -xO --wildcards './usr/*bin/$(@F)' > program; \
	chmod +x program; mv program $(CURDIR)/$@
