#!/bin/bash
# commit.sh [--untracked]: prints the checkout's commit, with "-dirty" if tracked files have changed, or "unknown" without Git.
# With --untracked, new files count as changes too. The test results never count, because no build reads them.
set -euo pipefail
cd "$(dirname "$0")/../.."
untracked=no
[ "${1:-}" != --untracked ] || untracked=normal
# Without the test for .git, an unpacked source archive would get the commit of a repository that surrounds it.
if [ -e .git ] && commit=$(git rev-parse --verify HEAD 2>/dev/null) &&
    changes=$(git --no-optional-locks status --porcelain --untracked-files=$untracked -- . ':!qemu-tests/results.jsonl*'); then
    echo "$commit${changes:+-dirty}"
else
    echo unknown
fi
