# "make help" lists the everyday commands. Programs land in bin/, logs in .cache/, and tools in ~/.cache/flotilla-checks.
SHELL       := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

GOTEST_TIMEOUT ?= 40m
PLATFORMS      ?= linux/arm64 linux/arm darwin/arm64 windows/amd64
MODULES        := . deploy/package .tools .tools/lazyreader
USER_GOFLAGS   := $(shell go env GOFLAGS 2>/dev/null)
SCRIPTS         = .ci/run deploy/flotilla-credential-provider deploy/test/release/guides/* $(shell find deploy -name '*.sh')
# deploy/test/lib/checks.sh explains "+" and --last.
RELEASE_CHECKS ?= vuln test-core test test-next-go next-go test-race fuzz cross promises quotas signatures token-server mirror migration bundles backup-s3 bucket scan web sso monitoring packages+installs+stories+guides+released-guides+systemd agent kube upgrade kill outages webhooks small-machines interruptions overload ollama faults faults-zones faults-outage faults-status faults-mutants far-node delta-bounds encoders scale scale-reads retention-scale login-bench edge edge-scale lab lazy repeat-short --last repeat

# Within "make release-check", only "make test" runs the long sweep of damaged files.
test-next-go test-race repeat repeat-short: export DAMAGE_CASES =

# With the settings of "make build" and "make test", these targets reuse their compiled packages.
GO_TARGETS := house lint reference reference-check test-tools mutate promises fuzz repeat-short repeat-changed \
	webhooks faults-mutants lab mirror-bench login-bench far-node delta-bounds retention-scale
$(GO_TARGETS): export CGO_ENABLED = 0
$(GO_TARGETS): export GOFLAGS := $(USER_GOFLAGS) -trimpath

##@ Every day
.PHONY: help help-all run build test-core test-quick test lint clean

FORMAT_HELP := sed -n -e 's/^\#\#@ \(.*\)/\n\1/p' -e 's/^\([a-z0-9-]*\):.*\#\# \(.*\)/  make \1\t\2/p'

help: ## list the everyday commands
	@awk '/^##@/ { group++; next } group == 1' Makefile | $(FORMAT_HELP) | expand -t 19

help-all: ## also list the slow checks, benchmarks and release steps
	@$(FORMAT_HELP) Makefile | expand -t 24

run: build ## run a mesh of three nodes in one process, to try things out
	@exec bin/flotilla dev

build: ## build flotilla into bin/
	@CGO_ENABLED=0 go build -trimpath -buildvcs=auto -o bin/ ./cmd/flotilla

test-core: build ## run a first test: the core packages, a mesh and the tour
	@TEST_PART=core GOTEST_TIMEOUT=$(GOTEST_TIMEOUT) deploy/test/code/unit.sh
	@deploy/test/release/tour.sh
	@echo 'test-core: passed. It leaves out most packages and most tests of whole meshes; "make test" runs them all.'

test-quick: ## run the tests that need no mesh, before each commit
	@GOTEST_TIMEOUT=$(GOTEST_TIMEOUT) deploy/test/code/unit.sh -short

test: ## run every test (FILES='node/mirror_*', RACE=1)
	@GOTEST_TIMEOUT=$(GOTEST_TIMEOUT) deploy/test/code/unit.sh

lint: ## check format and common mistakes in Go, shell and patches
	@test -z "$$(gofmt -l .tools cmd api deploy internal mesh metadata node | tee -a /dev/stderr)"
	@for p in cmd/faults/mutants/*.patch; do git apply --check "$$p"; done
	@if command -v shellcheck >/dev/null; then echo $(SCRIPTS) | xargs -n 4 -P "$$(getconf _NPROCESSORS_ONLN)" shellcheck -x; fi
	@for m in $(MODULES); do go -C "$$m" vet ./...; done
	@staticcheck=$$(go -C .tools tool -n staticcheck); for m in $(MODULES); do (cd "$$m"; "$$staticcheck" ./...); done
	@if command -v shellcheck >/dev/null; then echo "lint: clean"; else echo "lint: INCOMPLETE: install shellcheck to check the scripts"; fi

clean: ## remove what the commands made in this clone
	@rm -rf bin .cache

##@ Code and dependencies
.PHONY: house reference reference-check apidiff tidy test-compile test-simulated test-rest test-race test-next-go next-go test-tools fuzz vuln cross repeat repeat-short repeat-changed mutate

house: ## check the imports, the pinned dependencies and each package's list of files
	@go test -vet=off ./deploy/test/house

reference: ## write the commands, settings, metrics, warnings and alerts in docs/reference again, from the code
	@UPDATE_REFERENCE=1 go test -count=1 -run '^TestReferenceOf' ./cmd/flotilla/internal/commands ./node ./deploy/test/alerts

reference-check: ## check that "make reference" would change nothing
	@go test -vet=off -run '^TestReferenceOf' ./cmd/flotilla/internal/commands ./node ./deploy/test/alerts

apidiff: ## compare the three supported Go packages with the last release
	@deploy/test/code/apidiff.sh

tidy: ## check that go.mod and go.sum of every module are tidy
	@for m in $(MODULES); do go -C "$$m" mod tidy -diff; done
	@echo "tidy: $(words $(MODULES)) modules are tidy"

test-compile: ## compile the tests ahead of their run
	@TEST_PART=compile $(MAKE) --no-print-directory test

# In the background of .ci/run, these tests get no CPU while another check needs it. Their timeout must outlast those checks.
test-simulated: ## run the tests of package node that use simulated time
	@TEST_PART=simulated GOTEST_TIMEOUT=2h $(MAKE) --no-print-directory test

test-rest: ## run the tests that test-simulated leaves out
	@TEST_PART=rest $(MAKE) --no-print-directory test

test-race: ## run every test with the race detector, on sockets and the wall clock
	@TEST_SOCKETS=1 RACE=1 RACE_NODE=1 GOTEST_TIMEOUT=60m deploy/test/code/unit.sh

test-next-go: ## run every test with the next version of Go, which deploy/test/versions.env names
	@source deploy/test/versions.env && GOTOOLCHAIN=$$next_go GOFLAGS="$(USER_GOFLAGS) -tags=$$next_go_tags" \
		GOTEST_TIMEOUT=$(GOTEST_TIMEOUT) deploy/test/code/unit.sh

next-go: ## send layers that the next Go has compressed as deltas, and run one mesh with nodes of both versions (NEXT_GO_CASES)
	@deploy/test/code/next-go.sh $(NEXT_GO_CASES)

test-tools: ## run the tests of the packager and of the tools in .tools
	@for m in $(filter-out .,$(MODULES)); do go -C "$$m" test -vet=off ./...; done
	@echo "test-tools: $(filter-out .,$(MODULES)) passed"

fuzz: ## run every fuzz target for ten seconds (FUZZ_TIME, FUZZ_MATCH, FUZZ_COUNT)
	@deploy/test/code/fuzz.sh

vuln: ## look for known vulnerabilities in what the programs call
	@deploy/test/code/vuln.sh

# With the flags of "make packages", both targets share their compiled packages.
cross: ## build for the other platforms (PLATFORMS; CROSS_TYPES_ONLY=1: only check the types)
ifeq ($(CROSS_TYPES_ONLY),1)
	@CGO_ENABLED=0 go -C .tools build -trimpath -o '$(CURDIR)/.cache/crosscheck' ./crosscheck
	@.cache/crosscheck ./cmd/flotilla $(PLATFORMS)
	@echo "cross: no type errors for $(PLATFORMS)"
else
	@for p in $(PLATFORMS); do \
	  CGO_ENABLED=0 GOOS=$${p%/*} GOARCH=$${p#*/} GOARM=6 go build -trimpath -ldflags='-s -w' -o ".cache/cross/$${p/\//-}/" ./cmd/flotilla; \
	  echo "built $$p"; \
	done
	@echo "cross: $(words $(PLATFORMS)) platforms built"
endif

repeat: ## run "make test" ten times, five of them beside busy processes (REPEAT_RUNS, REPEAT_IDLE_RUNS)
	@GOTEST_TIMEOUT=$(GOTEST_TIMEOUT) deploy/test/code/repeat.sh all

repeat-short: ## run every test that takes at most 0.1 s a hundred times (REPEAT_COUNT, REPEAT_LIMIT, REPEAT_PACKAGES)
	@GOTEST_TIMEOUT=$(GOTEST_TIMEOUT) deploy/test/code/repeat.sh short

repeat-changed: ## run the tests that differ from main twenty times, beside busy processes (REPEAT_BASE, REPEAT_COUNT)
	@GOTEST_TIMEOUT=$(GOTEST_TIMEOUT) deploy/test/code/repeat.sh changed

mutate: ## plant small bugs in the lines that differ from main, or in the guards of LIST or PACKAGE, and list those that no test catches (MUTATE_FLAGS)
	@go -C .tools build -o '$(CURDIR)/.cache/mutate' ./mutate
	@.cache/mutate $(MUTATE_FLAGS) $(if $(LIST),-guards $(LIST) $(PACKAGE),$(or $(PACKAGE),-diff main))

##@ Promises under faults
.PHONY: promises upgrade kill outages webhooks small-machines interruptions overload faults faults-zones faults-outage faults-status faults-mutants lab lazy edge

promises: ## use all features together, in directed and random order, and check every claim by pulling (PROMISE_SEEDS, PROMISE_HISTORIES, PROMISE_FIRST, PROMISE_SEED)
	@PROMISE_DIRECTED=$${PROMISE_DIRECTED:-$(if $(PROMISE_SEED),0,1)} PROMISE_SEEDS=$${PROMISE_SEEDS:-200} \
		PROMISE_HISTORIES=$${PROMISE_HISTORIES:-$(if $(PROMISE_MINUTES),1,12)} \
		go test -vet=off -count=1 -timeout 0 -failfast -v -run '^Test(DirectedScripts|RandomHistories|RandomScripts)$$' ./deploy/test/promises

upgrade: ## upgrade the last release under load and go back, and open the data of each earlier level (RELEASES, UPGRADE_PARTS)
	@deploy/test/upgrade/upgrade.sh
	@deploy/test/bench/encoders.sh older

kill: ## kill the node that a client talks to, 50 times (KILLS, KILL_SEED)
	@deploy/test/faults/kill.sh

outages: ## make one of three nodes sick in many ways, and push and pull through a proxy (as root on Debian; OUTAGE_CASES, OUTAGE_PROXY)
	@deploy/test/faults/outages.sh $(OUTAGE_CASES)

webhooks: ## send the events of 10,000 pushes while leaders crash and the receiver fails, and decode them with the receivers' libraries (WEBHOOK_PUSHES)
	@deploy/test/faults/webhooks.sh

small-machines: ## run a node on a small file system that is full, out of inodes or shared, and with wrong clocks (as root; SMALL_CASES)
	@deploy/test/faults/small-machines.sh $(SMALL_CASES)

interruptions: ## stall the drives and cut the connections of bundles, backups and restores, and cut a rebuild seven times (INTERRUPTION_CASES)
	@deploy/test/faults/interruptions.sh $(INTERRUPTION_CASES)

overload: ## send 5,000 slow readers and 64 large manifests to nodes with 256 MiB (as root; OVERLOAD_PROTOCOLS)
	@deploy/test/faults/overload.sh $(OVERLOAD_PROTOCOLS)

faults: ## break networks, disks, clocks and processes under clients, and check every answer (FAULT_SEED, FAULT_MINUTES)
	@deploy/test/faults/faults.sh

faults-zones: ## with "survive zone", lose a zone 104 times, and fail over 18 times (FAULT_SCENARIOS=zone-loss or failover, FAULT_SEED, FAULT_LOSSES, FAULT_FAILOVERS, FAULT_TOPOLOGIES)
	@FAULT_SCENARIOS=$${FAULT_SCENARIOS:-zone-loss,failover} FAULT_LOSSES=$${FAULT_LOSSES:-26} FAULT_FAILOVERS=$${FAULT_FAILOVERS:-9} \
		deploy/test/faults/faults.sh

faults-outage: ## serve mirrored images through 30 simulated days without the upstream, at one node and at three (FAULT_SEED)
	@FAULT_SCENARIOS=outage,outage-mesh FAULT_FULL=1 deploy/test/faults/faults.sh

faults-status: ## apply every loss that status calls survivable, and break every link among three zones (FAULT_SEED, FAULT_TOPOLOGIES)
	@FAULT_SCENARIOS=claims,links FAULT_FULL=1 deploy/test/faults/faults.sh

faults-mutants: ## plant bugs one at a time and expect the checks to catch each (MUTANTS)
	@deploy/test/faults/faults-mutants.sh

lab: ## let many hosts with shaped links pull one image at once; the runs "rollouts" go from the push to the unpacked image (as root; LAB_RUNS, LAB_ROUNDS, LAB_MESHES, LAB_BASE, LAB_CROWDS, LAB_NODES, LAB_IMAGES, LAB_MIB, LAB_MBIT)
	@$(if $(LAB_CROWDS),FLOTILLA_TEST_CROWDS='$(LAB_CROWDS)' go test -count=1 -timeout $(GOTEST_TIMEOUT) -v -run TestCrowd ./deploy/test/puller)
	@deploy/test/lab/lab.sh $(LAB_RUNS)

lazy: ## mount an eStargz image with stargz-snapshotter through a zone, a site and the mirror, and read files (as root, with FUSE)
	@deploy/test/lab/lab.sh lazy

edge: ## run a centre and eight edge sites over shaped links and nginx, with faults (as root; EDGE_CASES, EDGE_POLLS, EDGE_MIB)
	@deploy/test/lab/edge.sh $(EDGE_CASES)

##@ Real clients and servers
.PHONY: tools conformance go-client clients logins token-server sso quotas signatures mirror migration bundles backup-s3 bucket scan proxies ollama web monitoring helm agent kube

tools: ## compile the clients and registries that the checks below use
	@deploy/test/lib/tools.sh conformance crane oras regctl helm cosign containerd ctr registry

conformance: ## run the distribution specification's tests through three nodes at once
	@deploy/test/clients/conformance.sh

go-client: ## build and run a program that follows the manual of the Go client, outside this module
	@deploy/test/clients/go-client.sh

clients: ## push and pull with docker, podman, helm and others (as root on Debian)
	@deploy/test/clients/clients.sh

logins: ## log in to a mesh with accounts and TLS with docker, podman, helm and others (as root on Debian)
	@deploy/test/clients/logins.sh

token-server: ## grant the scopes of an external token server to docker, containerd and skopeo, and compare with CNCF distribution (as root on Debian)
	@deploy/test/clients/token-server.sh

sso: ## log in through a real OpenID provider in Chromium, and push with the issued password (as root on Debian)
	@deploy/test/web/sso.sh

quotas: ## show that docker, podman and others print the message of a quota; promote a signed image (as root on Debian)
	@deploy/test/clients/quotas.sh

signatures: ## set tags that need a signature and a scan, with cosign in both of its formats, with and without keys (COSIGN names the program)
	@deploy/test/clients/signatures.sh
	@deploy/test/clients/signatures-import.sh
	@deploy/test/clients/keyless.sh

mirror: ## pull other registries' images through a mesh with containerd, docker and others (as root on Debian)
	@deploy/test/clients/mirror.sh
	@deploy/test/clients/mirror-blocks.sh
	@deploy/test/clients/mirror-min-age.sh

migration: ## migrate from CNCF distribution 2.8 and 3, then pull and push under the old names (as root on Debian)
	@deploy/test/clients/migration.sh

bundles: ## read bundles with skopeo and ctr, and import the archives of docker, podman and ctr (as root on Debian)
	@deploy/test/clients/bundles.sh

backup-s3: ## back up to a directory and three S3 servers under faults, and check the speed, and the memory for a blob of 2 GiB (BACKUP_CASES, BACKUP_MIB, MINIO)
	@deploy/test/clients/backup-s3.sh $(BACKUP_CASES)

bucket: ## keep the layers in SeaweedFS, MinIO and Garage under faults, lose zones and disks, move and fill the bucket, and measure its speed (as root on Debian; BUCKET_CASES, BUCKET_SERVERS)
	@$(if $(BUCKET_CASES),,deploy/test/clients/bucket-migration.sh)
	@deploy/test/clients/bucket.sh $(BUCKET_CASES)

scan: ## follow the guide to scanning with real Trivy and Grype, offline, through a recall at two sites (SCANNERS)
	@deploy/test/clients/scan.sh $(SCANNERS)

proxies: ## upload and log in through nginx and haproxy, which end TLS (as root on Debian)
	@deploy/test/clients/proxies.sh

ollama: ## push a model with ollama across a restart of nginx, and pull it back (as root on Debian)
	@deploy/test/clients/ollama.sh

web: ## open the web pages in Chromium and check their layout, contrast and names (as root on Debian)
	@deploy/test/web/web.sh
	@deploy/test/web/web-teams.sh
	@deploy/test/web/web-scans.sh
	@deploy/test/web/web-releases.sh
	@deploy/test/web/web-forms.sh
	@deploy/test/web/web-outage.sh
	@deploy/test/web/web-rollout.sh

monitoring: ## check alerts and dashboard with Prometheus, on a running mesh (as root on Debian)
	@deploy/test/clients/monitoring.sh

helm: ## render the Helm chart and hold it against Kubernetes' types; follow a version range at sites
	@deploy/test/kube/helm.sh
	@deploy/test/clients/ranges.sh

agent: ## compare the verdict of the mirror agent with real pulls, in many configurations of containerd 1.6 and 2 (as root on Debian; AGENT_CASES)
	@deploy/test/clients/agent.sh $(AGENT_CASES)

kube: ## install, use, disturb and remove the Helm chart on a real Kubernetes of three machines (as root on Debian; KUBE_CASES)
	@deploy/test/kube/kube.sh $(KUBE_CASES)

##@ Speed and size (on an idle machine)
.PHONY: benchmarks bench relay mesh-bench mirror-bench transfer-bench zone-bench login-bench far-node delta-bounds encoders scale scale-reads retention-scale edge-scale

benchmarks: ## run every command of docs/reference/benchmarks.md that has not passed with this build (three to four hours; as root on Debian; BENCHMARKS)
	@deploy/test/bench/benchmarks.sh $(foreach pattern,$(BENCHMARKS),'$(pattern)')

bench: ## measure every workload beside the reference registry, or beside the commits in BASE; POLICIES=1: pushes with a quota and a webhook (ROUNDS, BENCH_FLAGS)
	@$(if $(POLICIES),deploy/test/bench/bench-policies.sh,$(if $(BASE),deploy/test/bench/bench-compare.sh $(BASE),deploy/test/bench/bench.sh))

relay: ## measure the CPU time for each GiB that a node receives, stores, relays and serves (as root; RELAY_MBIT, RELAY_PROFILE)
	@deploy/test/bench/relay.sh

mesh-bench: ## measure reads at followers, pushes and first pulls of a mesh beside release 7bb9745, against their targets (ROUNDS, MESH_PARTS)
	@deploy/test/bench/mesh-bench.sh $(MESH_PARTS)

mirror-bench: ## measure pulls through a mirror beside the reference registry's proxy mode, and without a mirror (ROUNDS)
	@go test -run '^$$' -bench BenchmarkSmallImageBesideLargeDownloads -benchtime 10x ./node
	@deploy/test/bench/mirrorbench.sh

transfer-bench: ## time syncs, a site's fill, restores and cold pulls beside crane, regsync, skopeo and BASE (as root; TRANSFER_PARTS)
	@deploy/test/bench/transfer-bench.sh $(TRANSFER_PARTS)

zone-bench: ## measure pushes with "survive zone" and "survive node" over links of 30 and 150 ms (FAULT_TOPOLOGIES)
	@FAULT_SCENARIOS=price deploy/test/faults/faults.sh

login-bench: ## check that each kind of cached login adds at most 5 points more to a manifest GET than its header alone
	@go test -run '^$$' -bench BenchmarkCachedLogin -benchtime 20000x -v ./api

far-node: ## check that nodes 150 and 600 ms from the leader keep up with the log
	@go test -run '^$$' -bench BenchmarkFarNode -benchtime 1x ./metadata

delta-bounds: ## check the memory of a delta for a layer of 1 GiB with several bases or nested archives, and the cost of 60 random deltas
	@FLOTILLA_LAYER_MIB=1024 FLOTILLA_DELTA_SEEDS=60 go test -count=1 -timeout 1h -v -run 'TestMemoryOf(Deltas|NestedArchives)|TestDeltaNeverCostsMore' ./mesh ./mesh/internal/deltas ./mesh/recode

encoders: ## send a Python update that zlib-ng and eStargz have compressed to a site, by link and by bundle (ENCODER_CASES)
	@deploy/test/bench/encoders.sh $(ENCODER_CASES)

.PHONY: large-deltas
large-deltas: ## measure deltas of layers of 100 to 370 MB beside 0.7.0 and zstd (an hour; LARGE_CASES, PAIRS, BUILDS, REUSE)
	@deploy/test/lab/large-deltas.sh $(LARGE_CASES)

scale: ## measure gc, the periodic pass and a new node with 20,000 and 200,000 images, also of the commit BASE (SCALE_IMAGES, SCALE_COPIES)
	@deploy/test/bench/scale.sh $(BASE)

scale-reads: ## measure tags --limit, images NAME, rm and the first push with a quota at 20,000 and 200,000 tags (SCALE_IMAGES)
	@deploy/test/bench/scale-reads.sh

retention-scale: ## check the CPU of a retention pass over 100,000 tags and that pushes go on, and run the model test with 20 seeds
	@FLOTILLA_RETENTION_TAGS=100000 FLOTILLA_RETENTION_SEEDS=20 go test -count=1 -timeout 1h -v -run 'TestScale|TestModel' ./node/internal/retention

edge-scale: ## let 1,000 and 10,000 simulated sites follow a centre of three nodes, against their targets; EDGE_LOGBOOKS=1: with and without full logbooks (EDGE_SITES)
	@deploy/test/bench/edge-scale.sh $(EDGE_SITES)

##@ Releases
.PHONY: release-check packages installs stories tour guides released-guides systemd image-push publish-registry publish-files screenshots

# Only "make scale" reads BASE here. Its goal of half the CPU refers to 7bb9745, and not to later releases.
release-check: ## run the slow checks that .ci/run leaves out or shortens, except those that have passed on this commit (hours; as root on Debian; RELEASE_CHECKS, CHECK_TIMEOUT)
	@BASE=$(or $(BASE),7bb9745) DAMAGE_CASES=1200 LAB_CROWDS='100,1,150,300 100,all,150,300' \
		TMPDIR=$${TMPDIR:-/tmp} CHECK_SEED=$${CHECK_SEED:-$$((1 + RANDOM))} CHECK_LOGS=.cache/release-check deploy/test/lib/checks.sh --resume $(RELEASE_CHECKS)

packages: ## make Debian and RPM packages, archives and an image of the last commit in bin/packages (PACKAGE_PLATFORMS)
	@test -z "$$(git status --porcelain)" || echo "changes that are not committed are left out"
	@rm -rf .cache/source && git -c advice.detachedHead=false clone -q . .cache/source
	@cd .cache/source/deploy/package && CGO_ENABLED=0 GOFLAGS=-trimpath go test . && CGO_ENABLED=0 GOFLAGS=-trimpath go run . -out '$(CURDIR)/bin/packages' $(if $(PACKAGE_PLATFORMS),-platforms '$(PACKAGE_PLATFORMS)')
	@rm -rf .cache/source
	@echo "packages: $$(wc -l <bin/packages/SHA256SUMS) files and an image in bin/packages"

installs: ## install the packages in a bare Debian, with podman and by go install, and use them (as root on Debian; INSTALLS)
	@deploy/test/release/packages.sh

stories: ## use the Debian package on a laptop, three machines and forty shops, and list 100,000 tags (as root; STORIES)
	@deploy/test/release/stories.sh

tour: $(if $(FLOTILLA),,build) ## run the tour and the README's first steps, and compare the output that they show (UPDATE=1 rewrites it)
	@deploy/test/release/tour.sh

guides: tour ## run the commands of the README, the guides and SECURITY.md as they are printed, after "make packages" (as root on Debian; GUIDES)
	@deploy/test/release/guides.sh

released-guides: $(if $(FLOTILLA),,build) ## run the tour and the guides of the last release with this version, after "make packages" (as root on Debian; GUIDES)
	@deploy/test/release/released-guides.sh

systemd: ## boot machines with the package: upgrade and go back with apt and rpm, reboot, lose a disk, and run every unit, after "make packages" (as root on Debian; SYSTEMD_CASES, UPGRADE_FROM)
	@deploy/test/release/systemd.sh

image-push: ## push the image of "make packages" for all its platforms (IMAGE=registry.example/flotilla:v1, CRANE_FLAGS)
	@test -n '$(IMAGE)' || { echo "say where to: make image-push IMAGE=registry.example/flotilla:v1" >&2; exit 2; }
	@source deploy/test/versions.env && CGO_ENABLED=0 go run "$$crane" push $(CRANE_FLAGS) bin/packages/image '$(IMAGE)'

publish-registry: ## push the image of "make packages" and the chart of a release (TAG=v1.2.3, IMAGE_REPOSITORY, CHART_REPOSITORY)
	@deploy/test/release/publish.sh registry

publish-files: ## create the release on GitHub with the files of "make packages" (TAG=v1.2.3)
	@deploy/test/release/publish.sh files

screenshots: ## take the screenshots in docs/images again, after "make packages" (as root on Debian)
	@deploy/test/release/screenshots.sh
