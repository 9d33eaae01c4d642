#!/usr/bin/env bash
# Installs the NATS client libraries that the suites run, each in its pinned version, into folders that git ignores.
# Run again, it does only what is missing. It says at once all that this machine lacks, and how to get it.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"

usage() {
    cat <<'END'
usage: tests/clients/install.sh [--check] [python] [javascript] [rust] [c] [go] [nats-server] [python-programs] [javascript-programs] [http] [mqtt] [promtool]

Without names: everything.
  python       nats-py and pytest into python/.venv, from PyPI
  javascript   nats.js with streams, buckets and objects into javascript/node_modules, from npm
  rust         async-nats, built into rust/target, from the crate registry
  c            nats.c: Debian's package, unpacked into c/.build
  go           nats.go and the compiler: Debian's packages, unpacked into go/.build
  nats-server  Debian's package, unpacked into .nats-server unless the machine has a nats-server; nothing is started
  http         schemathesis and nats-py into http/.venv, from PyPI
  mqtt         paho-mqtt and nats-py into mqtt/.venv, from PyPI; MQTT.js into mqtt/node_modules, from npm
  promtool     Debian's package of Prometheus, unpacked into .prometheus unless the machine has a promtool; nothing is started
  python-programs       FastStream and taskiq into programs/.venv, from PyPI
  javascript-programs   Moleculer and NestJS into programs/node_modules, from npm
--check only says what is missing.
END
}

CHECK=false
WANTED=()
for argument in "$@"; do
    case $argument in
        --check) CHECK=true ;;
        python | javascript | rust | c | go | nats-server | python-programs | javascript-programs | http | mqtt | promtool) WANTED+=("$argument") ;;
        -h | --help) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
done
[ ${#WANTED[@]} -gt 0 ] || WANTED=(python javascript rust c go nats-server python-programs javascript-programs http mqtt promtool)

LACKS=()
lacks() { LACKS+=("$1: $2"); }

has() { command -v "$1" >/dev/null 2>&1; }

# Where Debian puts it is not on every user's PATH.
nats_server() { PATH=$PWD/.nats-server/usr/sbin:$PATH:/usr/sbin:/usr/local/sbin command -v nats-server; }

look_python() {
    if ! has python3; then
        lacks python3 'apt-get install python3 python3-venv'
    elif ! python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))'; then
        lacks 'python3 3.11 or newer' 'compare.py reads TOML with the standard library'
    elif ! python3 -c 'import venv, ensurepip' 2>/dev/null; then
        lacks python3-venv 'apt-get install python3-venv'
    fi
}

look_javascript() {
    if ! has node; then
        lacks node 'Node.js 18 or newer: apt-get install nodejs npm'
    elif ! node -e 'process.exit(Number(process.versions.node.split(".")[0]) < 18 ? 1 : 0)'; then
        lacks 'node 18 or newer' "this one is $(node --version)"
    fi
    has npm || lacks npm 'apt-get install npm'
}

look_python_programs() { look_python; }

look_http() { look_python; }

look_mqtt() { look_python && look_javascript; }

look_javascript_programs() {
    look_javascript
    ! has node || node -e 'process.exit(parseInt(process.versions.node) < 20 ? 1 : 0)' || lacks 'node 20 or newer' 'NestJS needs it'
}

look_rust() {
    has cargo || lacks cargo 'install Rust: https://rustup.rs'
    has cc || has gcc || lacks 'a C compiler' 'apt-get install gcc'
}

look_c() {
    has cc || lacks 'a C compiler' 'apt-get install gcc'
    has apt-get || lacks apt-get "nats.c is Debian's package"
}

look_go() { has apt-get || lacks apt-get "nats.go is Debian's package"; }

look_nats_server() {
    nats_server >/dev/null || has apt-get || lacks nats-server 'its package, 2.9 or newer, by hand'
    has openssl || lacks openssl 'apt-get install openssl'
}

look_promtool() { has promtool || has apt-get || lacks promtool 'the package of Prometheus, by hand'; }

# stale STAMP FILE…: whether something was changed since what STAMP stands for was installed.
stale() {
    local stamp=$1
    shift
    [ ! -e "$stamp" ] || ! cat "$@" | cmp -s - "$stamp"
}

# from_pypi FOLDER PACKAGE…: installs the folder's requirements, and prints the versions of these packages.
from_pypi() {
    local folder=$1 stamp=$1/.venv/installed package lock
    # Under a plain 'cargo test', several tests call this at once.
    exec {lock}<"$folder"
    flock "$lock"
    if stale "$stamp" "$folder/requirements.txt" || ! "$folder/.venv/bin/python" -c 'import nats' 2>/dev/null; then
        rm -rf "$folder/.venv"
        python3 -m venv "$folder/.venv"
        "$folder/.venv/bin/python" -m pip install --quiet --disable-pip-version-check --requirement "$folder/requirements.txt"
        cp "$folder/requirements.txt" "$stamp"
    fi
    exec {lock}<&-
    for package in "${@:2}"; do printf 'python       %s\n' "$(grep "^$package==" "$stamp")"; done
}

# from_npm FOLDER PACKAGE…: the same for the folder's lock file.
from_npm() {
    local folder=$1 stamp=$1/node_modules/.installed package
    if stale "$stamp" "$folder/package-lock.json"; then
        (cd "$folder" && npm ci --silent --ignore-scripts)
        cp "$folder/package-lock.json" "$stamp"
    fi
    for package in "${@:2}"; do
        printf 'javascript   %s %s\n' "$package" "$(node -p "require('./$folder/node_modules/$package/package.json').version")"
    done
}

install_python() { from_pypi python nats-py; }

install_http() { from_pypi http schemathesis; }

install_mqtt() {
    from_pypi mqtt paho-mqtt
    from_npm mqtt mqtt
}

install_javascript() { from_npm javascript @nats-io/transport-node; }

install_python_programs() { from_pypi programs faststream taskiq-nats; }

install_javascript_programs() { from_npm programs @moleculer/channels @nestjs-plugins/nestjs-nats-jetstream-transport; }

install_rust() {
    [ -x rust/target/debug/nats-client-rust ] || printf 'rust         the first build takes a few minutes\n'
    # A target directory of its own, whatever the environment says: the main build's has other features.
    cargo build --quiet --locked --manifest-path rust/Cargo.toml --target-dir rust/target
    printf 'rust         async-nats %s\n' "$(sed -n '/^name = "async-nats"/{n;s/version = "\(.*\)"/\1/p}' rust/Cargo.lock)"
}

# unpack DIRECTORY PACKAGE…: Debian's packages, unless the directory exists. Nothing is installed, so no server is started.
unpack() {
    local directory=$1 fresh=$1.new
    shift
    [ ! -d "$directory" ] || return 0
    rm -rf "$fresh" && mkdir -p "$fresh"
    (cd "$fresh" && apt-get download -qq "$@" >/dev/null 2>&1) ||
        { [ "$(id -u)" -ne 0 ] || apt-get update -qq >/dev/null 2>&1; (cd "$fresh" && apt-get download -qq "$@" >/dev/null); } ||
        { printf 'error: cannot download %s\nhint: apt-get update\n' "$*" >&2; exit 1; }
    find "$fresh" -maxdepth 1 -name '*.deb' -print0 | xargs -0 -P 2 -I {} dpkg-deb -x {} "$fresh"
    rm "$fresh"/*.deb
    mv "$fresh" "$directory"
}

# dependency PACKAGE PATTERN: the name of a package that it needs. Such names contain a version.
dependency() {
    apt-cache show "$1" >/dev/null 2>&1 || apt-get update -qq >/dev/null
    apt-cache depends "$1" | awk -v pattern="$2" '$1 == "Depends:" && $2 ~ pattern && !found++ { print $2 }'
}

install_c() {
    local root=$PWD/c/.build/packages libraries
    if stale c/.build/built c/streams.c; then
        unpack "$root" libnats-dev "$(dependency libnats-dev '^libnats')" libprotobuf-c1 libsodium23
        libraries=$(dirname "$(find "$root" -name libnats.so)")
        cc -Wall -Werror -isystem "$root/usr/include" c/streams.c -o c/.build/streams \
            -L "$libraries" -Wl,--disable-new-dtags,-rpath,"$libraries" -lnats
        cp c/streams.c c/.build/built
    fi
    printf 'c            nats.c %s\n' "$(sed -n 's/^#define NATS_VERSION_STRING *"\(.*\)".*/\1/p' "$root/usr/include/nats/version.h")"
}

install_go() {
    local root=$PWD/go/.build/packages compiler
    if stale go/.build/built go/streams.go; then
        compiler=$(dependency golang-go '^golang-[0-9.]*-go$')
        unpack "$root" "$compiler" "${compiler%go}src" golang-github-nats-io-{go-nats,nkeys,nuid}-dev \
            golang-golang-x-{crypto,sys}-dev
        env -u GOROOT GO111MODULE=off GOPATH="$root/usr/share/gocode" GOCACHE="$PWD/go/.build/cache" \
            "$root"/usr/lib/go-*/bin/go build -o go/.build/streams go/streams.go
        cp go/streams.go go/.build/built
    fi
    printf 'go           nats.go %s\n' "$(sed -n 's/^\tVersion *= "\(.*\)"/\1/p' "$root/usr/share/gocode/src/github.com/nats-io/nats.go/nats.go")"
}

install_nats_server() {
    nats_server >/dev/null || unpack .nats-server nats-server
    printf 'nats-server  %s, %s\n' "$("$(nats_server)" --version)" "$(nats_server)"
}

install_promtool() {
    has promtool || unpack .prometheus prometheus
    printf 'promtool     %s\n' "$(PATH=$PATH:$PWD/.prometheus/usr/bin command -v promtool)"
}

for part in "${WANTED[@]}"; do "look_${part//-/_}"; done
if [ ${#LACKS[@]} -gt 0 ]; then
    printf 'error: this machine lacks\n' >&2
    printf '  %s\n' "${LACKS[@]}" >&2
    exit 1
fi
$CHECK && printf 'nothing is missing\n' && exit 0
for part in "${WANTED[@]}"; do "install_${part//-/_}"; done
