#!/usr/bin/env bash
# Checks dependencies against deny.toml: bans, licences and sources, and advisories if their database is reachable.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
need_toolchain

if ! command -v cargo-deny >/dev/null && [ ! -x "$HOME/.cargo/bin/cargo-deny" ]; then
    say "installing cargo-deny (the first run takes a few minutes)"
    use_profile release
    cargo install --locked --quiet cargo-deny || fail "could not install cargo-deny"
fi
deny() { cargo deny --locked --workspace "$@"; }

deny check bans licenses sources || fail "a dependency violates deny.toml: see above"
if deny fetch db >/dev/null 2>&1; then
    deny check advisories || fail "advisories: see above"
else
    say "advisories: not checked, because their database is unreachable"
fi
say "audit: passed"
