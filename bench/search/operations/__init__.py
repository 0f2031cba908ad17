"""The benchmark behind `scripts/bench.sh operations`: what restarts, moves and splits cost, and how that grows with the data."""
