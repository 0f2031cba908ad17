"""Shared test support: ports, real clusters, a scripted control node, and waiting for conditions."""
