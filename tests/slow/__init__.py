"""Chains of real brokers with one slow edge, for run/bench/tiers.sh and run/tests/slow_paths_test.sh."""
