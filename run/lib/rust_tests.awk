# Finds the declarations of tests in Rust files. See declared_rust_tests in declarations.sh.

FNR == 1 { in_complete_module = folder != "" && index(FILENAME, folder) == 1 }

/^ *\/\/!? tier:/ && $3 != "complete" {
    print "error: " FILENAME ":" FNR ": a Rust test can declare only 'tier: complete'" >"/dev/stderr"
    exit 1
}

/^\/\/! tier: complete$/ && !in_complete_module {
    in_complete_module = 1
    folder = FILENAME
    sub(/\.rs$/, "/", folder)
}

/^ *\/\/ tier: complete$/ { is_complete = 1 }

/^ *#\[(tokio::)?test/ { is_test = 1 }

is_test && /^ *(async )?fn / {
    name = $1 == "async" ? $3 : $2
    sub(/\(.*/, "", name)
    tier = is_complete || in_complete_module ? "complete" : "default"
    is_test = is_complete = 0

    # The prerequisites are in the first line of the body.
    getline
    needs = $1 ~ /^needs!/ ? $0 : ""
    gsub(/^ *needs!|[(",);]/, "", needs)
    if (tier != "default" || needs != "") print tier, name, needs
}
