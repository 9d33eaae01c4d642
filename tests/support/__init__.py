"""Code that the Python tests and benchmarks share. run/lib.sh makes it importable, and tests/README.md lists its modules."""
