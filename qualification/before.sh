#!/usr/bin/env bash
# Builds the baseline's programs into target/before/debug, once. tests/it/versions.rs runs them against ours.
# Dependencies that both versions share are compiled only once.
set -euo pipefail
cd "$(dirname "$0")/.."

commit=f1139cd81060afdf9ccd42365308ffa2b6f34c5b # 0.3.0
before=target/before

if [ "$(cat "$before/commit" 2>/dev/null)" = "$commit" ]; then
  exit 0
fi
# If the source is unavailable (a shallow clone, no registry), that test is skipped. A failed build is still a failure.
absent() {
  mkdir -p "$before"
  echo "$1" | tee "$before/absent" >&2
  exit 1
}
has() { git -c safe.directory='*' cat-file -e "$commit^{commit}" 2>/dev/null; }
if ! has; then
  git -c safe.directory='*' fetch --quiet --depth 1 origin "$commit" 2>/dev/null || true
fi
rm -rf "$before"
has || absent "commit $commit is not in this clone; run git fetch --unshallow"
mkdir -p "$before/tree"
git -c safe.directory='*' archive "$commit" | tar -x -C "$before/tree"
manifest=$before/tree/Cargo.toml
# With our profiles, the dependencies are not compiled a second time.
sed -i '/^\[profile\./,$d' "$manifest"
sed -n '/^\[profile\./,$p' Cargo.toml >>"$manifest"
qualification/cargo.sh fetch --quiet --locked --manifest-path "$manifest" || absent "cannot fetch the baseline's crates"
shared=${CARGO_BUILD_BUILD_DIR:-${CARGO_TARGET_DIR:-$PWD/target}}
# --workspace gives most dependencies the same features as in our own build.
# These programs sign too seldom to repay the optimization of lucia-proto.
env CARGO_BUILD_BUILD_DIR="$shared" CARGO_TARGET_DIR="$PWD/$before" qualification/cargo.sh build --quiet --locked \
  --config profile.dev.package.lucia-proto.opt-level=0 \
  --manifest-path "$manifest" --workspace --examples --bin={lucia-node-agent,lucia-controller,lucia-enrollment-worker,luciactl}
rm -rf "$before/tree"
echo "$commit" >"$before/commit"
