#!/usr/bin/env bash
# Writes the files of requirements/ again, with the latest release of each library. Needs uv.
# They hold for every Python that pyproject.toml allows, because images and hosts bring their own.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

oldest=$(sed -n 's/^requires-python = ">=\([0-9.]*\)".*/\1/p' pyproject.toml)

# lock NAME PURPOSE [ARGUMENT...] writes requirements/NAME.txt.
lock() {
  local pins
  pins=$(uv pip compile --quiet --universal --python-version "$oldest" --generate-hashes --no-header --no-annotate "${@:3}")
  printf '# %s\n# Written by scripts/lock.sh.\n%s\n' "$2" "$pins" >"requirements/$1.txt"
}

# beside_dev NAME PURPOSE [ARGUMENT...] changes no version of dev.txt, so that both fit into one environment.
beside_dev() { lock "$@" --constraint requirements/dev.txt; }

lock dev "What the tests, the linters and the benchmarks need." pyproject.toml --extra dev
beside_dev runtime "What rmqcluster needs to run." pyproject.toml
python3 -c 'import tomllib; print(*tomllib.load(open("pyproject.toml", "rb"))["project"]["optional-dependencies"]["tasks"], sep="\n")' |
  beside_dev tasks "What the extra \"tasks\" adds." -
printf '%s\n' "async-timeout; python_full_version < '3.11.3'" click pika prometheus-client python-dotenv redis rich tenacity |
  beside_dev image "What runs in a member's container. None of it has machine code." - --no-deps
printf '%s\n' bcrypt cffi cryptography invoke obstore paramiko psycopg psycopg-binary pycparser pynacl pyrage typing-extensions |
  beside_dev backup "What the backup service adds to image.txt." - --no-deps
echo setuptools | beside_dev build "What installs this project for the demo." -
echo mkdocs-material | beside_dev docs "What the site is built with." -
echo deno | beside_dev lint "The linter of the status page's JavaScript and CSS." -
echo axe-playwright-python | beside_dev page "What the status page is tested with." -
printf '%s\n' dramatiq faststream paho-mqtt rstream stomp.py | beside_dev clients "The libraries of tests/support/other_clients." -
