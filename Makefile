# Every target installs its own Python dependencies. `run`, `test` and `lint` need only Python 3.14 and make. `make help`
# lists other requirements in brackets.

# Some dependencies have no wheels for later versions of Python.
PYTHON_VERSION := $(shell cat .python-version)
PYTHON ?= $(if $(shell command -v python$(PYTHON_VERSION)),python$(PYTHON_VERSION),python3)
VENV := .venv
# Number of brokers and replication factor for `conformance` and `foreign`.
FACTOR ?= 1
# Stamp files for a .venv with only the product, and for a .venv that also has the test tools.
PRODUCT := $(VENV)/.product
TOOLS := $(VENV)/.installed
# With COMPILED=1, a target runs in a second environment, which has the compiled wheel and borrows the rest from .venv.
COMPILED_VENV := .cache/compiled
COMPILED_STAMP := $(COMPILED_VENV)/.installed
ifeq ($(COMPILED),1)
BIN := $(COMPILED_VENV)/bin
STAMP := $(COMPILED_STAMP)
else ifeq ($(filter-out 0,$(COMPILED)),)
BIN := $(VENV)/bin
STAMP := $(TOOLS)
else
$(error COMPILED is "$(COMPILED)"; set it to 1 or 0)
endif

# pip installs the versions in this file, and builds with them. With an empty value, a new .venv gets the newest versions.
CONSTRAINTS ?= constraints.txt
# Old versions of pip apply the first variable to builds too, and new ones need the second.
PINNED = $(if $(CONSTRAINTS),PIP_CONSTRAINT=$(CONSTRAINTS) PIP_BUILD_CONSTRAINT=$(CONSTRAINTS))

# With NIGHT=20270106, the searches take their seeds from that date. The nightly workflow passes the current one.
NIGHT :=
# Some programs count upwards from their seed, so each night has a thousand.
NIGHT_SEED := $(if $(NIGHT),--seed $(NIGHT)000)

# Many container images set this variable. Every broker that a test starts would then recompile its source.
unexport PYTHONDONTWRITEBYTECODE
# .venv is an editable install, which cannot be compiled.
unexport STRANDLINE_COMPILE

# Heavy commands wait for each other, also across checkouts. `run`, `test`, `lint` and `kind` never wait.
TURN := $(if $(filter-out run test lint kind,$(MAKECMDGOALS)),$(PYTHON) .ci/turn)

.DEFAULT_GOAL := help

# A line that begins with `##@` is a heading in this list. Under the first one are the ten targets that a contributor
# needs first.
.PHONY: help
help: ## list the targets
	@awk 'BEGIN {FS = ":.*## "} /^##@ / {printf "%s%s:\n", gap, substr($$0, 5); gap = "\n"} \
	  gap && /^[a-z0-9-]+:.*## / {printf "  %-17s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

# An existing .venv keeps its version of Python. Creating it again with another one would mix the two.
VENV_PYTHON := $(if $(wildcard $(TOOLS) $(PRODUCT)),$(wildcard $(VENV)/bin/python))

# pip spends minutes on reading the package index. With PRELOAD=1, uv first installs the dependencies and a newer pip, so
# pip only checks them. This is not the default, because uv ignores pip's configuration.
define preload
$(PINNED) $(VENV)/bin/pip install --quiet --disable-pip-version-check uv && \
  $(VENV)/bin/uv pip install --quiet --python $(VENV) $(addprefix --constraints ,$(CONSTRAINTS)) \
    --requirements pyproject.toml $(patsubst [%],--extra %,$(1)) pip || echo 'uv has failed, so pip installs everything'
endef

# Install this directory with the extras in $(1). Prints each package's name as pip reaches it, and any errors.
# Compiling every module would take most of the time, and few of them are ever imported.
define install
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 14) and "Strandline needs Python 3.14; install it, or set PYTHON=...")'
	@$(PYTHON) -c 'import sys; sys.version_info < (3, 15) or print("orjson, pyiceberg and ptars have no builds for this Python; if pip fails, install Python 3.14")'
	@echo 'creating $(VENV) with Strandline and its dependencies; this takes about a minute'
	@$(if $(VENV_PYTHON),,$(PYTHON) -m venv $(VENV))
	@$(if $(filter 1,$(PRELOAD)),$(call preload,$(1)))
	@{ $(PINNED) $(VENV)/bin/pip install --disable-pip-version-check --no-compile --prefer-binary --editable '.$(1)' || echo failed; } | { \
	  while read -r word name _; do case "$$word $$name" in \
	    Collecting\ *) printf '%s ' "$${name%%[!A-Za-z0-9._-]*}" ;; \
	    "Installing collected") printf '\nunpacking all of them\n' ;; \
	    "failed ") exit 1 ;; \
	  esac; done; }
	@touch $@
endef

# The installation compiles the record scanner if it can, so it is repeated when the scanner changes.
SCANNER := $(wildcard protocol/strandline_protocol/scanner_*.p* broker/strandline_broker/compiled/build.py)

$(PRODUCT): pyproject.toml $(CONSTRAINTS) $(SCANNER)
	$(call install)

$(TOOLS): pyproject.toml $(CONSTRAINTS) $(SCANNER)
	$(call install,[dev])

PACKAGED := $(shell find pyproject.toml $(wildcard hatch_build.py library cli workers backup client operator broker protocol cluster tiered crds) \
  -type f ! -name '*.pyc' ! -name '*.so' ! -path '* *')
# The compilation needs nothing from .venv, so it can run while .venv is created. An existing .venv
# decides the version of Python. Every edit installs the sources again, and the build reuses the binaries that are still valid.
# The stamp has the time of the start, so that an edit during the build causes another build.
# pip writes bytecode for Strandline (--compile), but not for the build tools (PIP_COMPILE).
$(COMPILED_VENV)/.product: $(PACKAGED) $(CONSTRAINTS)
	@echo 'compiling Strandline into $(COMPILED_VENV); this takes several minutes if a hot module has changed'
	@$(TURN) $(or $(VENV_PYTHON),$(PYTHON)) -m venv --clear $(COMPILED_VENV)
	@touch $@.started
	@STRANDLINE_COMPILE=1 STRANDLINE_BUILD_CACHE=.cache/build PYTHONHASHSEED=0 PIP_COMPILE=0 $(PINNED) \
	  $(TURN) $(COMPILED_VENV)/bin/pip install --quiet --disable-pip-version-check --compile --no-deps .
	@$(COMPILED_VENV)/bin/pip uninstall --quiet --quiet --yes pip setuptools
	@mv $@.started $@

$(COMPILED_STAMP): $(TOOLS) $(COMPILED_VENV)/.product
	@$(VENV)/bin/python -c 'import sysconfig; print("import site; site.addsitedir(%a)" % sysconfig.get_path("purelib"))' \
	  > "$$($(COMPILED_VENV)/bin/python -c 'import sysconfig; print(sysconfig.get_path("purelib"))')/dependencies.pth"
	@touch $@

# What a target needs that only runs the product.
RUNNABLE := $(if $(filter 1,$(COMPILED))$(wildcard $(TOOLS)),$(STAMP),$(PRODUCT))

##@ Start here

.PHONY: setup
setup: $(STAMP) ## create .venv with everything that run, test and lint need; PRELOAD=1 speeds it up with uv

.PHONY: run
run: $(RUNNABLE) ## start three brokers on localhost:9092-9094 with the topics of examples/; PORT=19092 OPTIONS="--flush Replicated"
	@$(BIN)/strandline dev --manifests examples $(if $(PORT),--port $(PORT)) $(OPTIONS)

CORES = $$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
# Number of parallel test workers.
WORKERS ?= auto
# Tests with real processes wait for about half of their time, so two of them share a core.
WAITING_WORKERS = $(if $(filter auto,$(WORKERS)),$$((2 * $(CORES))),$(WORKERS))
PYTEST_IN_PARALLEL = PYTHONHASHSEED=0 $(BIN)/python -m pytest --numprocesses $(WORKERS) --maxprocesses 8 --dist worksteal
# `test` runs one module of scenarios for each feature, and `test-cluster` runs the others.
BASIC_SCENARIOS := $(addprefix tests/cluster/, \
  access/test_authorization.py \
  disks/test_full_disk.py \
  export/test_sources.py \
  groups/test_groups.py \
  lifecycle/test_lifecycle.py \
  mirrors/test_mirror_forced_promotion.py \
  reading/test_probes_of_intact_logs.py \
  replication/test_replication.py \
  restore/test_flush.py \
  rollback/test_volume_stamp.py \
  scaling/test_reassignment.py \
  share_groups/test_share_members.py \
  tables/test_follower.py \
  tails/test_taking_tails.py \
  tiering/test_tiering.py \
  topics/test_new_topics.py \
  transactions/test_transactions.py)
.PHONY: test
test: $(STAMP) ## unit tests, replays, scenarios of each feature and a smoke test; WORKERS=0 runs them serially
	$(PYTEST_IN_PARALLEL) tests/unit tests/replay $(BASIC_SCENARIOS) tests/smoke

.PHONY: test-cluster
test-cluster: $(STAMP) ## the scenarios on virtual time that `test` leaves out
	$(TURN) env $(PYTEST_IN_PARALLEL) tests/cluster $(addprefix --ignore=,$(BASIC_SCENARIOS))

.PHONY: test-system
test-system: $(STAMP) ## real processes, sockets, TLS, clients and commands
	$(TURN) $(BIN)/python -m pytest tests/system --numprocesses $(WAITING_WORKERS) --maxprocesses 8 --dist loadfile --no-loadscope-reorder

.PHONY: lint
lint: $(STAMP) ## ruff, mypy --strict, import contracts, and the rules in tests/lint
	$(VENV)/bin/ruff check .
	$(VENV)/bin/ruff format --check .
	$(VENV)/bin/mypy
	$(VENV)/bin/lint-imports --no-cache
	$(VENV)/bin/lint-imports --no-cache tests/.importlinter
	$(BIN)/python -m tests.lint

.PHONY: format
format: $(STAMP) ## format the code and apply ruff's fixes
	$(VENV)/bin/ruff check --fix .
	$(VENV)/bin/ruff format .

.PHONY: docs
docs: $(STAMP) ## regenerate the generated documentation pages
	$(BIN)/python -m docs.generate

HELM ?= helm
.PHONY: manifests
manifests: $(STAMP) ## regenerate the config rules in crds/, the chart's CRDs and manifests/install.yaml [helm]
	$(BIN)/python -c 'from strandline_cluster.validation.config_rules import write_rules; write_rules()'
	rm -rf charts/strandline/crds
	cp -r crds charts/strandline/crds
	@printf '%s\n' '# Written by `make manifests` from charts/strandline; do not edit.' 'apiVersion: v1' 'kind: Namespace' \
	  'metadata:' '  name: strandline-system' > manifests/install.yaml
	$(HELM) template strandline charts/strandline --namespace strandline-system --include-crds --kube-version 1.34.0 \
	  >> manifests/install.yaml

.PHONY: clean
clean: ## remove the files that `run` and the tools created
	rm -rf .strandline .cache .mypy_cache .ruff_cache .pytest_cache .hypothesis

##@ Builds, images and a cluster on kind

.PHONY: scanner
scanner: $(TOOLS) ## compile the record scanner, or show why that fails [a C compiler, Python's headers]
	$(VENV)/bin/python -m strandline_broker.compiled.build

.PHONY: compiled
compiled: $(COMPILED_STAMP) ## build the image's form of the broker, which other targets use with COMPILED=1 [a C compiler, Python's headers]

.PHONY: kind kind-check kind-down
kind: kind-check $(RUNNABLE) ## three brokers and MinIO on kind, at localhost:9092; PORT=19092 S3_IMAGE=name:tag NODE_IMAGE=name:tag [docker, kind, kubectl, helm]
	@$(BIN)/python -m e2e.kind up $(if $(PORT),--port $(PORT))

# Reports a missing program or a busy port before .venv is created.
kind-check:
	@$(PYTHON) -m e2e.kind check $(if $(PORT),--port $(PORT))

kind-down: ## delete the cluster of `make kind` with all its records [docker, kind]
	@$(PYTHON) -m e2e.kind down

IMAGE ?= $(shell awk '$$1 == "repository:" {print $$2}' charts/strandline/values.yaml):$(shell awk \
  '$$1 == "appVersion:" {print $$2}' charts/strandline/Chart.yaml)
.PHONY: image
image: ## build the container image that the chart names, also as strandline:dev; IMAGE=name:tag PLATFORM=linux/amd64 [docker]
	docker build $(if $(PLATFORM),--platform $(PLATFORM)) --tag $(IMAGE) --tag strandline:dev .

# The operator derives this name from that of its own image.
ICEBERG_IMAGE = $(IMAGE)$(if $(findstring :,$(notdir $(IMAGE))),,:latest)-iceberg
.PHONY: image-iceberg
image-iceberg: ## build the image of the Tables' writers, named like IMAGE with -iceberg after the tag; PLATFORM=linux/amd64 [docker]
	docker build $(if $(PLATFORM),--platform $(PLATFORM)) --target iceberg --tag $(ICEBERG_IMAGE) .

LOCK = uv pip compile pyproject.toml --quiet --python-version $(PYTHON_VERSION) --python-platform linux --only-binary :all: \
  --constraints constraints.txt --generate-hashes --custom-compile-command 'make lock' $(OPTIONS)
.PHONY: lock
lock: ## pin .venv in constraints.txt, and the images in requirements*.lock; OPTIONS=--upgrade takes the newest versions [uv]
	PYTHON=$(PYTHON) bash .ci/constraints $(OPTIONS)
	$(LOCK) --output-file requirements.lock
	$(LOCK) --extra iceberg --output-file requirements-iceberg.lock

.PHONY: site
site: $(STAMP) ## build the searchable manual in .cache/site/site, and check its links
	$(BIN)/python -m docs.build_site

##@ Further tiers of tests

# The slice checks a change, so its seed is fixed. Otherwise each run searches from a new seed.
SEED ?= $(if $(SLICE),1,$(or $(NIGHT),$(shell $(PYTHON) -c 'import random; print(random.randrange(2, 1_000_000))')))
.PHONY: test-deep
test-deep: $(STAMP) ## randomized and exhaustive tests: Hypothesis, simulator, model checker, mutants; SEED=n repeats a run, SLICE=1 runs a part
	seed=$(SEED); STRANDLINE_DEPTH=$(if $(SLICE),slice,full) STRANDLINE_SEED=$$seed PYTHONHASHSEED=$$seed \
	  $(TURN) $(BIN)/python -m pytest tests/deep $(if $(SLICE),,tests/unit) -m 'deep or hypothesis' --numprocesses $(WORKERS) --maxprocesses 8 --dist worksteal

.PHONY: test-portable
test-portable: $(STAMP) ## the types as on macOS, then `run`, `test` and `test-cluster` without the calls that only Linux has [ps]
	$(TURN) $(VENV)/bin/mypy --platform darwin --cache-dir .cache/mypy-darwin
	$(TURN) env PYTHONPATH='$(CURDIR)/tests/portable' $(BIN)/python -m pytest tests/portable
	$(TURN) env PYTHONPATH='$(CURDIR)/tests/portable' $(MAKE) test test-cluster

.PHONY: test-package
test-package: $(STAMP) ## build a wheel, and run its commands with the newest and the lowest allowed dependencies [a package index]
	$(TURN) $(BIN)/python -m pytest tests/packaging -m package

.PHONY: test-browser
test-browser: $(STAMP) ## test the cluster's web page in a browser [chromium, node; a package index]
	@$(PINNED) $(VENV)/bin/pip install --quiet --disable-pip-version-check '$(shell grep -o 'playwright>=[0-9.]*' pyproject.toml)'
	$(TURN) $(BIN)/python -m pytest tests/browser -m browser

##@ Tests with other programs

.PHONY: test-kubernetes
test-kubernetes: $(STAMP) ## tests against a real API server [micromamba; or KUBECONFIG]
	$(TURN) $(BIN)/python -m tests.real.servers.with_server kubernetes $(BIN)/python -m pytest tests/kubernetes -m kubernetes

.PHONY: test-s3
test-s3: $(STAMP) ## the object store against a real S3 server [micromamba; or AWS_ENDPOINT_URL_S3 and AWS credentials]
	$(TURN) $(BIN)/python -m tests.real.servers.with_server s3 $(BIN)/python -m pytest tests/s3 -m s3

.PHONY: test-azure
test-azure: $(STAMP) ## the object store and the restore of a lost cluster on Azurite [azurite-blob, from npm's azurite]
	$(TURN) $(BIN)/python -m pytest tests/azure -m azure

.PHONY: test-alerts
test-alerts: $(STAMP) ## fire the shipped alerts in a real Prometheus, in five minutes [prometheus, promtool, cc]
	$(TURN) $(BIN)/python -m pytest tests/alerts -m alerts

.PHONY: foreign
foreign: $(STAMP) ## third-party clients: kcat, Kafka's Java tools, Debezium; FACTOR=3 [kcat, java, mvn, postgres]
	$(if $(NIGHT),DIFFERENTIAL_SEED=$(NIGHT) FOREIGN_SEED=$(NIGHT) GROUP_SEEDS=$(NIGHT)000:$(NIGHT)050) \
	  FOREIGN_FACTOR=$(FACTOR) $(TURN) $(BIN)/python -m pytest tests/foreign -m foreign --numprocesses $(WAITING_WORKERS) --maxprocesses 4 --dist worksteal

.PHONY: conformance
conformance: $(STAMP) ## third-party test suites, each with its allow-list; FACTOR=3 [openssl; kcat, node, npm, go]
	$(TURN) $(BIN)/python -m tests.conformance.run --factor $(FACTOR)

.PHONY: e2e-lab
e2e-lab: $(STAMP) ## install, failures and outages on a real control plane and three nodes [root; K8S_LAB and KUBE_ASSETS]
	PYTHON=$(BIN)/python COMPILED=$(COMPILED) $(TURN) e2e/lab/run

.PHONY: e2e-kind
e2e-kind: $(STAMP) ## the same on kind, with a bucket; E2E_WORKERS=0 uses one node [docker, kind, kubectl, helm]
	PYTHON=$(BIN)/python $(TURN) e2e/kind/run $(if $(PORT),--port $(PORT))

##@ Searches

SEEDS ?= 0:200
MODE ?= replication
.PHONY: simulate
simulate: $(STAMP) ## clusters on virtual time under faults drawn from SEEDS=first:end; MODE=tiering, scaling, transactions, combined, tails, rollbacks, mirrors or calm
	$(TURN) $(BIN)/python -m tests.simulation.run --$(MODE) --seeds $(SEEDS) $(if $(NIGHT),--series $(NIGHT)) --jobs $(CORES) $(if $(RECORD),--record $(RECORD))

.PHONY: lost-time
lost-time: $(STAMP) ## 50 disasters on virtual time, each of which may lose 15 s with tails
	$(TURN) $(BIN)/python -m tests.simulation.lost_time $(NIGHT_SEED) $(OPTIONS)

# The models pass stand-ins to the rules of the product, which compiled modules reject. So COMPILED=1 has no effect.
.PHONY: model
model: $(TOOLS) ## model-check every schedule of small clusters, with all rules and then without each rule [25 minutes]
	$(TURN) $(VENV)/bin/python -m tests.model.run

.PHONY: fuzz
fuzz: $(STAMP) ## coverage-guided fuzzing of every decoder, 60 s each [installs atheris]
	$(VENV)/bin/pip install --quiet --disable-pip-version-check atheris
	$(TURN) $(BIN)/python -m tests.fuzz.run --seconds 60 $(if $(NIGHT),--seed $(NIGHT))

##@ Failures and load on real processes

.PHONY: crash
crash: $(STAMP) ## 100 kill -9 under load, and 1,000 seeds of power loss
	$(TURN) $(BIN)/python -m tests.crash.kill_harness --kills 100 $(NIGHT_SEED)
	STRANDLINE_DEPTH=full STRANDLINE_SEEDS=1000 $(if $(NIGHT),STRANDLINE_SEED=$(NIGHT)) $(TURN) $(BIN)/python -m pytest tests/deep/test_power_loss.py

.PHONY: power-cuts
power-cuts: $(STAMP) ## 30 power cuts on ext4 and 10 on XFS while the journal is in use [mkfs.xfs; root: FUSE, loop devices]
	$(TURN) $(BIN)/python -m tests.crash.power_cut_run --file-system ext4 --rounds 30 $(NIGHT_SEED)
	$(TURN) $(BIN)/python -m tests.crash.power_cut_run --file-system xfs --rounds 10 $(NIGHT_SEED)

.PHONY: nemesis
nemesis: $(STAMP) ## 10 minutes of random faults against three brokers [root: full disks, cut networks]
	$(TURN) $(BIN)/python -m tests.crash.nemesis --minutes 7 $(NIGHT_SEED)
	$(TURN) $(BIN)/python -m tests.crash.netns_cluster --minutes 3 $(NIGHT_SEED)

.PHONY: transactions
transactions: $(STAMP) ## 5 minutes of transactions on three brokers, while brokers and clients are killed and paused
	$(TURN) $(BIN)/python -m tests.crash.transactions --minutes 5 $(NIGHT_SEED)

.PHONY: dead-letters
dead-letters: $(STAMP) ## 2,000 jobs with crashing workers, leader kills and a restore; each is accepted or has a letter
	$(TURN) $(BIN)/python -m tests.crash.dead_letter_run

.PHONY: failure-causes
failure-causes: $(STAMP) ## every cause of failing clients shows in the status and clears, and strangers raise no false alarm
	$(TURN) $(BIN)/python -m tests.crash.failure_causes_run

.PHONY: storm
storm: $(STAMP) ## 200 consumers join, leave and crash for 10 minutes while the broker is killed
	$(TURN) $(BIN)/python -m tests.crash.rebalance_storm --minutes 10 --consumers 200 --kills 3 $(NIGHT_SEED)

.PHONY: neighbours
neighbours: $(STAMP) ## an ordinary producer and consumer, 30 s alone and 30 s alongside abusive clients
	$(TURN) $(BIN)/python -m tests.crash.neighbours --seconds 30 $(NIGHT_SEED)

MINUTES ?= 30
.PHONY: ageing
ageing: $(STAMP) ## MINUTES=30 of short-lived topics, producers and groups; memory, files, objects and the store must level off
	$(TURN) $(BIN)/python -m tests.crash.ageing --minutes $(MINUTES)

.PHONY: old-cluster old-cluster-check
old-cluster: $(STAMP) ## Kafka Streams through a rolling restart and a kill on a week-old cluster [java, mvn]
	$(TURN) $(BIN)/python -m tests.crash.old_cluster_run

old-cluster-check: $(STAMP) ## an hour of real applications must write what the builder of old clusters calculates [java, mvn]
	$(TURN) $(BIN)/python -m tests.crash.old_cluster_check

.PHONY: deadlines
deadlines: $(STAMP) ## files, objects, memory and restores after 100 and 1,000 upload deadlines on MinIO [micromamba]
	$(TURN) $(BIN)/python -m tests.real.servers.with_server s3 $(BIN)/python -m tests.crash.deadlines_run

.PHONY: scaling
scaling: $(STAMP) ## 3, 5, 3, 2 and 3 brokers under load, while a leader, the bucket and the controller fail
	$(TURN) $(BIN)/python -m tests.crash.scaling_run $(NIGHT_SEED)

MB ?= 300
.PHONY: tiering
tiering: $(STAMP) ## MB=300 of records through both tiers of three brokers, every byte compared
	$(TURN) $(BIN)/python -m tests.crash.tiering_run --mb $(MB)

.PHONY: small-volume
small-volume: $(STAMP) ## five times a small volume at half the upload rate, on one and three brokers, without a rejection [root: tmpfs]
	$(TURN) $(BIN)/python -m tests.crash.small_volume_run --brokers 1
	$(TURN) $(BIN)/python -m tests.crash.small_volume_run --brokers 3

.PHONY: loop-syscalls
loop-syscalls: $(STAMP) ## strace of three brokers: their event loops never wait for the disk
	strace -V >/dev/null
	STRANDLINE_DEPTH=full $(TURN) $(BIN)/python -m pytest -s tests/deep/test_event_loop_syscalls.py

##@ Restores and upgrades

.PHONY: restore-gaps
restore-gaps: $(STAMP) ## 50 times: copy a bucket in random order, cut the copy off, and restore it with gaps
	$(TURN) $(BIN)/python -m tests.crash.lagging_bucket_run $(NIGHT_SEED)

.PHONY: restore-points
restore-points: $(STAMP) ## 20 times: kill three brokers under transactions and Kafka Streams, and restore the last point [java, mvn]
	$(TURN) $(BIN)/python -m tests.crash.point_run

.PHONY: restore-tails
restore-tails: $(STAMP) ## five times: kill three brokers with tails and 1,000 active partitions, and lose at most 15 s
	$(TURN) $(BIN)/python -m tests.crash.tail_run $(OPTIONS)

.PHONY: restore-troubled
restore-troubled: $(STAMP) ## 25 minutes of a backfill, a long transaction, eager compaction and an offline topic, and then a disaster [micromamba]
	$(TURN) $(BIN)/python -m tests.real.servers.with_server s3 $(BIN)/python -m tests.crash.troubled_run $(OPTIONS)

.PHONY: restore-drill
restore-drill: $(STAMP) ## run drills beside a loaded cluster on MinIO, interrupt them, and damage the bucket [micromamba]
	$(TURN) $(BIN)/python -m tests.real.servers.with_server s3 $(BIN)/python -m tests.crash.drill_run

.PHONY: restore-speed
restore-speed: $(STAMP) ## measure a restore's GB a minute on MinIO, and check that a drill's memory stays flat [micromamba]
	$(TURN) $(BIN)/python -m tests.real.servers.with_server s3 $(BIN)/python -m benchmarks.restore_drill

.PHONY: restore-as-of
restore-as-of: $(STAMP) ## empty a versioned bucket on MinIO, and restore it to ten earlier times [micromamba]
	$(TURN) $(BIN)/python -m tests.real.servers.with_server s3 $(BIN)/python -m tests.crash.as_of_run

.PHONY: region-loss
region-loss: $(STAMP) ## ten times: cut the replication of two MinIO servers under load, and restore from the replica [micromamba, git]
	$(TURN) $(BIN)/python -m tests.crash.region_loss_run

COMMIT ?= $(shell cat e2e/previous-commit)
.PHONY: upgrade
upgrade: $(STAMP) ## a rolling upgrade from COMMIT (the previous version) under load, a rollback and a restore [git, the repository's history]
	$(TURN) $(BIN)/python -m tests.crash.upgrade_run --commit $(COMMIT)

.PHONY: upgrade-skipped
upgrade-skipped: $(STAMP) ## a broker exits beside running brokers of 0.7.0, and starts once they have stopped [git, the repository's history]
	$(TURN) $(BIN)/python -m tests.crash.skipped_release_run

.PHONY: upgrade-journal
upgrade-journal: $(STAMP) ## the same with journals in use [git; root: FUSE, loop devices]
	$(TURN) $(BIN)/python -m tests.crash.upgrade_run --commit $(COMMIT) --slow-volumes

##@ Benchmarks

.PHONY: bench
bench: $(COMPILED_STAMP) ## measure and rewrite docs/benchmarks.md; BENCH="--only cloud" repeats a part [see benchmarks/README.md]
	$(TURN) $(COMPILED_VENV)/bin/python -u -m benchmarks.run $(BENCH)
	$(BIN)/python -m docs.generate
