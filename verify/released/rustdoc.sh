#!/usr/bin/env bash
# The rustdoc of scripts/exports.sh: documents only the released crates, and lets a stable toolchain write JSON.
# Setting RUSTC_BOOTSTRAP for Cargo as a whole would rebuild the dependencies.
released='ruvector_cluster(_(client|data_node|process|protocol|raft|security|storage))?|vector_node'
[[ " $* " =~ \ --crate-name\ ($released)\  ]] || exit 0
RUSTC_BOOTSTRAP=1 exec rustdoc "$@"
