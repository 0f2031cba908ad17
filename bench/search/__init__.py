"""The benchmark behind `scripts/bench.sh search`: it compares `vector-node` with pgvector, Chroma, faiss and an earlier release.

It needs Linux, since it reads the CPU time and the memory of other processes.
"""

import os

# The libraries read these when they are imported. Idle worker threads would spin, and add to the peers' CPU time.
os.environ["OMP_NUM_THREADS"] = os.environ["OPENBLAS_NUM_THREADS"] = "1"
