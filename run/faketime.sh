#!/usr/bin/env bash
# Runs faketime. A killed process leaves its shared clock behind, and faketime would fail when it gets the same process number.
set -euo pipefail
rm -f "/dev/shm/sem.faketime_sem_$$" "/dev/shm/faketime_shm_$$"
exec faketime "$@"
