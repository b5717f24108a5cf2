# Every target says in its `##` comment what it does; `##@` begins a section of the list.
SHELL := /bin/bash
PYTHON := .venv/bin/python
RMQCLUSTER := $(PYTHON) -m rmqcluster
is_on = $(filter 1 y yes true on,$(shell tr A-Z a-z <<<'$(1)'))
ASKED := $(if $(call is_on,$(YES)),--yes)

# A target acts on the cluster that was named, or on none. Recipes reach one only through CLUSTER, DEMO_CLUSTER and
# TESTED, which stop make before the recipe's first line if another was meant.
typed = $(strip $(foreach name,$(1),$(if $(and $(filter command,$(origin $(name))),$($(name))),$(name))))
refuse = $(error make $@ $(1). Nothing was done)
# A target that ignored PLAN, QUEUE or VHOST would do more than was asked for.
NARROWING = $(call typed,QUEUE VHOST $(if $(call is_on,$(PLAN)),PLAN))
NAMED = $(strip $(if $(filter-out demo swarm,$(TARGET))$(word 2,$(TARGET)),\
	$(call refuse,does not know TARGET=$(TARGET). Give TARGET=demo or TARGET=swarm))\
	$(foreach name,$(call typed,target DEMO),$(call refuse,does not know $(name)=. Give TARGET=demo or TARGET=swarm))\
	$(foreach name,$(NARROWING),$(call refuse,has no $(name)=. For such options see: $(RMQCLUSTER) --help))\
	$(TARGET))
ONLY_SWARM = $(if $(call typed,DEMO_DIR),$(call refuse,would act on the Swarm stack; DEMO_DIR= names a demo. Add TARGET=demo or leave it out))
ONLY_DEMO = $(if $(filter swarm,$(NAMED)),$(call refuse,is for the demo and not for TARGET=swarm. For the stack type: make up))$(foreach \
	name,$(call typed,STACK ENV_FILE),$(call refuse,would act on the demo; $(name)= names a Swarm stack. Leave it out or see: make help))
DEMO_CLUSTER = $(ONLY_DEMO)$(RMQCLUSTER) --demo
# With `--stack .`, a setting such as REDIS_URL cannot lead to another cluster than this directory's stack.
CLUSTER = $(if $(filter demo,$(NAMED)),$(DEMO_CLUSTER),$(ONLY_SWARM)$(RMQCLUSTER) --stack .)
TESTED = $(if $(filter swarm,$(NAMED)),$(ONLY_SWARM)swarm,$(ONLY_DEMO)demo)
unexport TARGET

SITE := NO_MKDOCS_2_WARNING=1 $(PYTHON) -m mkdocs build --strict
# Two workers mostly wait for brokers, and two compute. See tests/support/parallel.py.
IN_PARALLEL := --numprocesses=4 --dist=loadgroup --no-loadscope-reorder --max-worker-restart=0
SEEDS ?= 1000
export RABBITMQ ?= auto
# What is given to make (STACK=, SINGLE_HOST=, any variable of .env.example) is in the environment of what it runs, and
# wins over .env.

.DEFAULT_GOAL := help
.PHONY: help setup client demo-setup tools all up down restart clean status health rabbitmq redis postgres rabbitmq-cli redis-cli \
	postgres-cli logs logs-follow debug monitor rabbitmq-ui rabbitmq-purge redis-flush redis-clear-cluster postgres-create-db \
	postgres-drop-db demo test-quick test test-slow test-smoke test-failover test-swarm test-contract test-versions test-matrix test-page test-all \
	test-equivalence lint xref bench sim sim-backups chaos mutants past-faults docs

help: ## show this list
	@printf 'usage: make TARGET\n'
	@awk -F ':.*## |^##@ ' '/^##@ /{printf "\n%s\n", $$2} /^[a-z-]+:.*## /{printf "  %-20s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

setup: ## install what is missing: Debian packages (as root), .venv, development tools
	@scripts/setup.sh

client:
	@scripts/setup.sh client

demo-setup:
	@scripts/setup.sh demo

tools:
	@scripts/setup.sh tools

##@ the stack on Docker Swarm, from any manager (STACK=fog ENV_FILE=.env; YES=1 answers for scripts; TARGET=demo for the demo)

all: client ## check what is needed, build, up
	@$(CLUSTER) check --before-build
	@$(CLUSTER) build
	@$(CLUSTER) up $(ASKED)

up: client ## deploy, or update the running stack, one broker after the other (SINGLE_HOST=1 PUBLISH=1 REMOVE_LEFTOVERS=1 REUSE_SECRETS=1)
	@$(CLUSTER) up $(if $(call is_on,$(REMOVE_LEFTOVERS)),--remove-leftovers )$(if $(call is_on,$(REUSE_SECRETS)),--reuse-secrets )$(ASKED)

down: client ## stop and remove the stack; volumes stay (asks)
	@$(CLUSTER) down $(ASKED)

restart: client ## restart the brokers one after the other, each when the last has caught up (asks)
	@$(CLUSTER) restart $(ASKED)

clean: client ## down, and remove all data on all hosts; asks for the stack's name (or append STACK=fog)
	@$(CLUSTER) clean $(if $(filter command,$(firstword $(origin STACK))),--name '$(STACK)')

status: client ## verdict, NEXT and DO, members, services
	@$(CLUSTER) status

health: client ## the health report
	@$(CLUSTER) health

monitor: client ## the health report, refreshed
	@$(CLUSTER) health --watch

rabbitmq: client ## the brokers: their tasks and the cluster
	@$(CLUSTER) show rabbitmq

redis: client ## Redis: its tasks and its state
	@$(CLUSTER) show redis

postgres: client ## PostgreSQL: its tasks, databases and connections
	@$(CLUSTER) show postgres

rabbitmq-cli: client ## a shell in a broker's container: rmqcluster, rabbitmqctl
	@$(CLUSTER) shell rabbitmq

redis-cli: client ## redis-cli
	@$(CLUSTER) shell redis

postgres-cli: client ## psql
	@$(CLUSTER) shell postgres

logs: client ## the last lines of all services, in the order of time (NAME=rabbitmq1)
	@$(CLUSTER) logs --per-service $(NAME)

logs-follow: client ## the logs as they come (NAME=rabbitmq1)
	@$(CLUSTER) logs --per-service --follow $(NAME)

debug: client ## all that helps to find a fault: tasks with errors, doctor, explain, last lines
	@$(CLUSTER) debug

rabbitmq-ui: client ## where the management consoles are
	@$(CLUSTER) ui

rabbitmq-purge: client ## delete every message in every queue (asks)
	@$(CLUSTER) purge --all $(ASKED)

redis-flush: client ## empty Redis; the brokers write their coordination keys again (asks)
	@$(CLUSTER) redis-flush $(ASKED)

redis-clear-cluster: client ## forget members, master, heartbeats; all members register again (asks)
	@$(CLUSTER) clear $(ASKED)

postgres-create-db: client ## create a database (DB=schedulerdb)
	@$(CLUSTER) postgres-create-db $(if $(DB),--name '$(DB)')

postgres-drop-db: client ## delete a database with everything in it (DB=schedulerdb; asks)
	@$(CLUSTER) postgres-drop-db $(if $(DB),--name '$(DB)') $(ASKED)

##@ the demo: a real cluster on this machine, no Docker

demo: demo-setup ## form it, or roll out a change (NODES=1|3|5|7; RABBITMQ=4.2|newest|system; TASKS=1 with a scheduler and workers; TLS=1|both|0)
	@$(DEMO_CLUSTER) up $(if $(NODES),--nodes '$(NODES)') $(if $(call is_on,$(TASKS)),--tasks) $(ASKED)

##@ tests and tools

# Once, not in each of the hundreds of commands that the tests start.
COMPILED_PYTEST = $(PYTHON) -m compileall -q rmqcluster && env -u PYTHONDONTWRITEBYTECODE $(PYTHON) -m pytest

test-quick: tools ## the tests of a bare pytest, in parallel: no server, no root, about two minutes
	@$(COMPILED_PYTEST) --exitfirst $(IN_PARALLEL) --numprocesses=3

test: setup ## also the main paths on real servers (TESTS=tests/cluster/core for some; FULL=1 adds those marked ci; RABBITMQ=)
	@$(COMPILED_PYTEST) $(or $(TESTS),-m 'not slow$(if $(call is_on,$(FULL)),, and not ci)' --exitfirst --durations=15 $(IN_PARALLEL))

test-slow: setup ## what make test FULL=1 leaves out: more schedules, and variants that take long and rarely break
	@scripts/setup.sh storage
	@$(PYTHON) -m pytest -m slow

test-smoke: setup ## one upgrade, switch to TLS, rotation, conversion and restore on three members
	@$(PYTHON) -m pytest --exitfirst --durations=5 tests/robustness/test_smoke.py

test-contract: setup ## try what we assume of RabbitMQ's internals on one broker, within two minutes (RABBITMQ=4.2, or RMQCLUSTER_RABBITMQ_DIR=)
	@$(PYTHON) -m pytest --tb=short tests/contract

test-equivalence: setup ## compare generated programs on RabbitMQ alone and on a cluster (SEEDS=1000 FROM=1 MEMBERS=1), or replay one (SEED=17, or PROGRAM=file)
	@$(PYTHON) -m tests.equivalence --members '$(or $(MEMBERS),1)' \
		$(if $(PROGRAM),--program '$(PROGRAM)',--seeds '$(or $(SEED),$(or $(FROM),1)-$(shell echo $$(($(or $(FROM),1) + $(SEEDS) - 1))))')

test-versions: setup ## form, fail over, replace a disk, run client and tasks on each RabbitMQ (VERSIONS="3.10 3.13 4.1 4.2 newest")
	@$(if $(filter 3.10,$(or $(VERSIONS),3.10)),RABBITMQ=3.10 scripts/setup.sh packages)
	@$(PYTHON) -m pytest -v tests/versions

test-failover: setup ## kill the master under load; exit 1 on a lost message or a missed deadline (TARGET=demo|swarm)
	@$(PYTHON) -m tests.failover --target '$(TESTED)'

test-matrix: setup $(if $(ROW),,test-slow) ## test-slow, then the failure matrix on real brokers; network partitions need root (ROW=d3)
	@scripts/setup.sh matrix
	@$(PYTHON) -m pytest tests/matrix tests/robustness/test_faults.py -k '(matrix_ or khepri_ or mnesia_) $(if $(ROW),and _$(ROW)_)'

test-page: ## the status page in a browser, while a cluster loses its parts (SCREENSHOTS=1 takes those of docs/)
	@scripts/setup.sh page
	@$(PYTHON) -m pytest tests/page

test-swarm: setup ## deploy the stack to real Swarms in network namespaces and break it, as root (SMOKE=1 for a short one; SUITE=official; ENGINE=sid)
	@scripts/setup.sh swarm
	@$(PYTHON) -m pytest tests/swarm $(if $(call is_on,$(SMOKE)),-m smoke,tests/robustness/test_faults.py) -k 'swarm$(if $(ROW), and _$(ROW)_)'

RUN_SUITES = $(PYTHON) -m tests.suites $(foreach name,$(ONLY),'$(name)') $(if $(call is_on,$(LIST)),--list) \
	$(if $(call is_on,$(SKIP_STALE)),--skip-stale) $(if $(call is_on,$(SKIP_CI)),--skip-ci) $(if $(MINUTES),--minutes '$(MINUTES)') \
	$(if $(call is_on,$(FIX)),--fix)

test-release: setup ## what a release has to pass, as root; goes on where it stopped, also after a fix (FIX=1 ONLY=subject; SKIP_CI=1; JOBS=1; others as for test-all)
	@$(if $(call is_on,$(LIST)),,scripts/setup.sh page swarm matrix hosts storage)
	@$(PYTHON) -m compileall -q rmqcluster
	@$(RUN_SUITES) --release --jobs '$(or $(JOBS),2)'

test-all: setup ## every suite, for hours, as root; goes on where it stopped (MINUTES=60, oldest result first; LIST=1 only reports; ONLY=swarm, a job or a path; SKIP_STALE=1; OPT_IN=1; JOBS=2)
	@$(if $(call is_on,$(LIST)),,scripts/setup.sh page swarm matrix hosts storage && RABBITMQ=3.10 scripts/setup.sh packages)
	@$(RUN_SUITES) $(if $(JOBS),--jobs '$(JOBS)') $(if $(call is_on,$(OPT_IN)),--opt-in)

chaos: setup ## random faults under load for MINUTES=10; exit 1 on a lost message (TARGET=demo|swarm SEED= TASKS=1)
	@$(PYTHON) -m tests.chaos --target '$(TESTED)' --minutes '$(or $(MINUTES),10)' $(if $(SEED),--seed '$(SEED)') $(if $(call is_on,$(TASKS)),--tasks)

xref: setup ## compile the Erlang, and find its calls that a RabbitMQ lacks (RABBITMQ=4.1, or RMQCLUSTER_RABBITMQ_DIR=)
	@$(PYTHON) -m scripts.xref

lint: ## ruff, mypy, the import rules, the status page's JavaScript and CSS, the workflows and scripts, and the links of the documentation
	@scripts/setup.sh lint
	@$(PYTHON) -m ruff check .
	@$(PYTHON) -m ruff format --check .
	@$(PYTHON) -m mypy
	@.venv/bin/lint-imports --no-logo --no-cache
	@.venv/bin/deno lint
	@.venv/bin/deno fmt --check
	@scripts/lint-workflows.sh
	@$(SITE)

bench: setup ## measure on this machine and write bench/results.md
	@$(PYTHON) -m bench

sim: tools ## run seeded fault schedules in virtual time (SEEDS=1000 FROM=0), or replay one with its trace (SEED=17, or SCENE=kept,blank,old/none/kept)
	@$(PYTHON) -m tests.sim $(if $(SCENE),--scene '$(SCENE)',$(if $(SEED),--seed '$(SEED)',--seeds '$(SEEDS)' $(if $(FROM),--from '$(FROM)')))

sim-backups: tools ## the same for restore points: traffic, losses, restores, wrong clocks and a failing destination (SEEDS=1000 FROM=0, or SEED=17; SITES=1 for two sites)
	@$(PYTHON) -m tests.backups.sim $(if $(SITES),--sites) $(if $(SEED),--seed '$(SEED)',--seeds '$(SEEDS)' $(if $(FROM),--from '$(FROM)'))

mutants: tools ## break each condition of the rule tables in turn; exit 1 if a change fails no test (ONLY=830)
	@$(PYTHON) -m tests.mutants $(if $(ONLY),--only '$(ONLY) ')

past-faults: setup ## put each fault of the past back into a copy; exit 1 if its test misses it (ONLY=NAME; CHECK=1 only tries the patches)
	@$(PYTHON) -m tests.past_faults $(foreach name,$(ONLY),'$(name)') $(if $(call is_on,$(CHECK)),--check)

docs: ## rewrite the generated tables in the documents, and build the site: open site/index.html
	@scripts/setup.sh docs
	@PYTHONPATH=. $(PYTHON) scripts/tables.py
	@$(SITE)
