#!/usr/bin/env bash
# Reads the tier and the prerequisites that each test declares. tests/README.md describes the declarations.
# Sourced after lib.sh, never run. Paths are relative to the top of the repository.

# declared KEY SCRIPT…: prints the value of the line '# KEY: VALUE' in the first comment of each script.
declared() {
    awk -v start="# $1: " '
        !/^#/ { nextfile }
        index($0, start) == 1 { print substr($0, length(start) + 1) }' "${@:2}"
}

# scripts_of TIER…: prints the scripts of these tiers, highest priority first. Fails if a test has no valid tier.
scripts_of() {
    local script tier priority
    for script in run/tests/*.sh run/bench/*.sh; do
        tier=$(declared tier "$script")
        # A benchmark is a test only if it says so.
        [[ -n $tier || $script == run/tests/* ]] || continue
        [[ $tier =~ ^(default|complete|long)$ ]] ||
            die "$script declares no valid tier" "add '# tier: default', 'complete' or 'long' to its first comment; see tests/README.md"
        [[ " $* " == *" $tier "* ]] || continue
        priority=$(declared priority "$script")
        say "${priority:-0} $script"
    done | sort --stable --key 1,1nr | cut -d ' ' -f 2
}

# Prints a line 'TIER FUNCTION NEED…' for each Rust test that has a tier or prerequisites.
declared_rust_tests() {
    # In this order, 'module.rs' comes before the files of 'module/'.
    find src tests/it -name '*.rs' | LC_ALL=C sort | xargs awk -f run/lib/rust_tests.awk
}
