#!/usr/bin/env bash
# What the tests need of a machine: finds it, installs it where that is possible, and names the rest. Sourced after lib.sh, never run.

# Debian keeps 'ip' where the PATH of an ordinary user does not look.
PATH=$PATH:/usr/sbin:/sbin

# A Rust test fails if it lacks a prerequisite. Without this, it skips itself.
export REQUIRE_TOOLS=1

# Debian's packages for each need. A need without a function 'has_<need>' is a command.
declare -A PACKAGES=(
    [cc]='gcc libc6-dev' [make]=make [flock]=util-linux [prlimit]=util-linux [kill]=procps [git]=git [shellcheck]=shellcheck [valgrind]=valgrind
    [systemd-analyze]=systemd [openssl]=openssl [python]='python3 python3-venv python3-pip' [node]='nodejs npm' [ip]=iproute2
    [chromium]=chromium [curl]=curl [jq]=jq [faketime]=faketime [postgres]=postgresql [pgbouncer]=pgbouncer
    [tinyproxy]=tinyproxy-bin [squid]=squid [haproxy]=haproxy [nginx]=nginx-light [mosquitto]='mosquitto mosquitto-clients'
    [mosquitto_pub]=mosquitto-clients [yq]=yq [busybox]=busybox
    [small_tls]='gcc libc6-dev libbearssl-dev libmbedtls-dev libwolfssl-dev'
    [readelf]=binutils [dpkg-deb]=dpkg [podman]=podman [skopeo]=skopeo [dnsmasq]=dnsmasq-base [strace]=strace
    [java]=default-jdk-headless [systemd-nspawn]=systemd-container
    [mmdebstrap]=mmdebstrap [mke2fs]=e2fsprogs [ssh]=openssh-client [lintian]=lintian
    [aarch64-linux-gnu-gcc]='gcc-aarch64-linux-gnu libc6-dev-arm64-cross' [qemu-aarch64]=qemu-user
    [x86_64-linux-gnu-gcc]='gcc-x86-64-linux-gnu libc6-dev-amd64-cross' [qemu-x86_64]=qemu-user
)
# Services that these packages enable.
SERVICES=(haproxy mosquitto nginx pgbouncer postgresql squid)
# Versions on conda-forge of the commands that Debian 12 lacks. They are installed below TOOLS_DIR, which needs no root.
declare -A CONDA_VERSIONS=([actionlint]=1.7.12 [cargo-deny]=0.19.0 [docker-compose]=5.5.1 [mdbook]=0.5.2 [vault]=2.0.1)
# Rust on conda-forge that has a standard library for both processors.
CROSS_RUST_VERSION=1.94.0
TOOLS_DIR=$(realpath -m "$TARGET_DIR/tools")
# Advice for the needs that a package may not meet.
declare -A ADVICE=(
    [cargo]='install Rust: https://rustup.rs'
    [rustfmt]='rustup component add rustfmt'
    [clippy]='rustup component add clippy'
    [python]='Python 3.11 or newer: apt-get install python3 python3-venv python3-pip'
    [node]='Node.js 18.18 or newer: apt-get install nodejs npm'
    [node_20]='Node.js 20.11 or newer: https://nodejs.org'
    [postgres]='PostgreSQL 15 or newer: apt-get install postgresql'
    [nats_server]='apt-get update, or install nats-server 2.9'
    [promtool]='apt-get update, or install Prometheus'
    [namespaces]='run as root, with CAP_SYS_ADMIN and CAP_NET_ADMIN'
    [own_namespaces]='run as root, or allow namespaces of users: unshare -Urnmpf --mount-proc'
    [user_namespaces]='allow user namespaces: unshare -Urm'
    [tun]='the device /dev/net/tun: modprobe tun'
    [actionlint]='install it, or micromamba'
    [vault]='install it, or micromamba'
    [cargo-deny]='cargo install --locked cargo-deny, or install micromamba'
    [docker-compose]='install version 2 or newer under this name, or micromamba'
    [mdbook]='cargo install --locked mdbook, or install micromamba'
)
# Needs that this machine does not meet, after set_up_machine.
MISSING=()

node_is_at_least() {
    local version
    version=$(node --version) && printf 'v%s\n%s\n' "$1" "$version" | sort --check=quiet --version-sort
}

has_rustfmt() { cargo fmt --version; }
has_clippy() { cargo clippy --version; }
has_python() { python3 -c 'import ensurepip, pip, tomllib, venv'; }
has_node() { node_is_at_least 18.18 && type -P npm; }
has_node_20() { node_is_at_least 20.11; }
# This unpacks Debian's package if the machine has no server. It needs no root.
has_nats_server() { "$REPO/tests/clients/install.sh" nats-server; }
has_promtool() { "$REPO/tests/clients/install.sh" promtool; }
has_java() { type -P java && type -P javac; }
has_postgres() { compgen -G '/usr/lib/postgresql/*/bin/initdb' || type -P initdb; }
has_chromium() { type -P chromium || type -P chromium-browser || type -P google-chrome; }
has_mosquitto() { type -P mosquitto && type -P mosquitto_pub; }
has_small_tls() { cc -E -include bearssl.h -include mbedtls/ssl.h -include wolfssl/options.h - </dev/null; }
has_namespaces() { ip netns add "glocal$$-probe" && ip netns del "glocal$$-probe"; }
has_own_namespaces() (
    # shellcheck source=run/lib/years.sh
    source "$REPO/run/lib/years.sh" && probe
)
has_user_namespaces() { unshare -Urm true; }
has_tun() { [ -w /dev/net/tun ]; }

has() {
    if declare -F "has_$1"; then "has_$1"; else type -P "$1"; fi
} >/dev/null 2>&1

install_packages() {
    local need packages=() printed server new_servers=()
    for server in "${SERVICES[@]}"; do [ -e "/etc/init.d/$server" ] || new_servers+=("$server"); done
    for need in "$@"; do
        if [ -n "${PACKAGES[$need]:-}" ] && ! has "$need"; then read -ra packages <<<"${packages[*]} ${PACKAGES[$need]}"; fi
    done
    if [ ${#packages[@]} -eq 0 ] || [ "$(id -u)" -ne 0 ] || ! has apt-get; then return 0; fi
    say "apt-get install ${packages[*]}"
    # One source that cannot be reached makes the update fail, although the others may have the packages.
    apt-get update -qq >/dev/null 2>&1 || true
    # Tests start their own servers. With SYSTEMD_OFFLINE, a package does not start its service.
    printed=$(SYSTEMD_OFFLINE=1 DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${packages[@]}" 2>&1) ||
        tail -n 5 <<<"$printed" >&2
    # These services would open their ports after the next boot. One that was installed before stays as it is.
    for server in "${new_servers[@]}"; do
        [ -e "/etc/init.d/$server" ] || continue
        update-rc.d "$server" disable >/dev/null 2>&1 || say "warning: cannot disable the service $server" >&2
    done
}

# from_conda NAME PACKAGE…: installs packages of conda-forge in TOOLS_DIR/NAME, and puts their commands first in the path. They use the
# machine's own compiler and libraries.
from_conda() {
    local prefix=$TOOLS_DIR/$1
    shift
    if [ "$(cat "$prefix/installed" 2>/dev/null)" != "$*" ]; then
        has micromamba || return 1
        say "micromamba create $*"
        rm -rf "$prefix"
        micromamba create --quiet --yes --no-deps --prefix "$prefix" --override-channels --channel conda-forge "$@" || return 1
        say "$*" >"$prefix/installed"
    fi
    PATH=$prefix/bin:$PATH
}

# use_rust_for TARGET: puts a Rust with the standard library for this target into the path.
use_rust_for() {
    [ ! -d "$(rustc --print target-libdir --target "$1")" ] || return 0
    from_conda rust-cross "rust=$CROSS_RUST_VERSION" rust-std-{x86_64,aarch64}-unknown-linux-gnu="$CROSS_RUST_VERSION" ||
        rustup target add "$1"
}

# use_rust VERSION: puts this version of Rust into the path.
use_rust() {
    from_conda "rust-$1" "rust=$1" "rust-std-$(uname -m)-unknown-linux-gnu=$1" && return 0
    rustup toolchain install --profile minimal --no-self-update "$1" && PATH=$(dirname "$(rustup which --toolchain "$1" cargo)"):$PATH
}

# set_up_machine NEED…: installs what it can, and sets MISSING to the rest.
set_up_machine() {
    local need
    install_packages "$@"
    MISSING=()
    for need in "$@"; do
        if [[ $need =~ ^(rustfmt|clippy)$ ]] && ! has "$need" && has rustup; then rustup component add "$need" || true; fi
        if [ -n "${CONDA_VERSIONS[$need]:-}" ] && ! has "$need"; then from_conda "$need" "$need=${CONDA_VERSIONS[$need]}" || true; fi
        has "$need" || MISSING+=("$need")
    done
}

is_missing() { [[ " ${MISSING[*]} " == *" $1 "* ]]; }

# Prints each missing need with the way to get it.
name_missing() {
    local need
    for need in "${MISSING[@]}"; do
        printf '  %-16s %s\n' "$need" "${ADVICE[$need]:-apt-get install ${PACKAGES[$need]:-$need}}"
    done
}

# require NEED…: if one of these is missing, ends the script and names all that is missing.
require() {
    local need
    for need in "$@"; do
        if is_missing "$need"; then die "this machine lacks"$'\n'"$(name_missing)"; fi
    done
}
