#!/usr/bin/env bash
# Checks GitHub's workflows with actionlint, and the scripts that they run with ShellCheck. Both come from conda-forge.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly ACTIONLINT=1.7.12 SHELLCHECK=0.11.0
readonly TOOLS=$PWD/.venv/actionlint-$ACTIONLINT-shellcheck-$SHELLCHECK

if [[ ! -x $TOOLS/bin/actionlint || ! -x $TOOLS/bin/shellcheck ]]; then
  if ! conda=$(command -v micromamba || command -v mamba || command -v conda); then
    echo "lint: the workflows and shell scripts were not checked. That needs micromamba, mamba or conda" >&2
    exit 0
  fi
  rm -rf "$TOOLS"
  "$conda" create --quiet --yes --prefix "$TOOLS" --override-channels --channel conda-forge \
    "actionlint=$ACTIONLINT" "shellcheck=$SHELLCHECK"
fi
"$TOOLS/bin/actionlint" -shellcheck "$TOOLS/bin/shellcheck" .github/workflows/*.yml
"$TOOLS/bin/shellcheck" .ci/run scripts/*.sh
