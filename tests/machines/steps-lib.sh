#!/usr/bin/env bash
# Steps and checks that several parts share. Sourced by run.sh, never run.

# Longest wait for an effect in a guest, in seconds.
EFFECT_SECONDS_MAX=180

soon() { eventually "$EFFECT_SECONDS_MAX" "$@"; }

# manual PAGE TEXT: prints the page's first block of shell commands that contains the text.
manual() {
    awk -v text="$2" '
        /^```/ && index(block, text) { printf "%s", block; found = 1; exit }
        /^```/ { block = ""; is_shell = $0 == "```sh"; next }
        is_shell { block = block $0 "\n" }
        END { if (!found) print "echo the manual lacks these commands; false" }' "$REPO/docs/$1"
}

# follow GUEST PAGE TEXT: runs that block.
follow() { must "$1 runs the commands of $2 with '$3'" at "$1" "$(manual "$2" "$3")"; }

# prints GUEST SCRIPT WANTED: the script succeeds, and prints these lines, which are joined by spaces.
prints() {
    local printed
    printed=$(at "$1" "$2" | paste -s -d ' ') && same "$printed" "$3"
}

# mentions GUEST SCRIPT PATTERN: the output or the errors match, whatever the exit code is.
mentions() {
    local printed
    printed=$(at "$1" "$2" 2>&1) || true
    say "$printed"
    grep -qE -- "$3" <<<"$printed"
}

# status_lacks GUEST PATTERN
status_lacks() {
    local printed
    printed=$(at "$1" 'sudo glocal status') && finds_none -E -- "$2" <<<"$printed"
}

# install_package GUEST FILE: the guest's install.log gets the output.
install_package() {
    must "$1 gets the package" send "$1" "$2"
    must "$1 installs it" at "$1" "sudo apt install --yes --reinstall './${2##*/}' 2>&1 | tee install.log"
}

# start_hub GUEST HOST
start_hub() {
    must 'init starts the service' at "$1" "sudo glocal init --host $2 --tenant acme --mqtt-port 8883 --detach"
    must "the tenant's file" at "$1" 'glocal tenant example >acme.toml; sudo glocal tenant apply acme.toml'
}

# enrol GUEST REGION DIRECTORY
enrol() {
    must "devices for $2" at "$1" "printf 'name\npress-7\npress-8\n' >presses.csv
        sudo glocal enrol acme/$2 presses.csv --out $3
        sudo chown -R anna: $3"
}

start_database() {
    must 'PostgreSQL starts' at "$1" 'sudo systemctl enable --now postgresql; sudo systemctl start postgresql@15-main'
    follow "$1" start/sql.md 'CREATE ROLE glocal LOGIN'
}

make_proxy_files() {
    must 'logins' at "$1" 'glocal proxy add-login --list presses.csv --logins logins >passwords.csv'
    follow "$1" operate/passwords.md 'openssl req'
}

# publish READING…: a device with a certificate sends them to the site, which acknowledges them.
publish() {
    printf '%s\n' "$@" | at plant 'cd devices/press-7
        timeout 60 mosquitto_pub -h plant.example -p 8883 --cafile root.pem --cert agent.pem --key agent.key \
            -q 1 -t readings/plant/press-7 -l'
}

# publish_by_proxy GUEST REGION READING
publish_by_proxy() {
    at "$1" "password=\$(sed -n 's/^press-8,//p' passwords.csv)
        timeout 60 mosquitto_pub -h plant.example -p 8884 --cafile proxy.pem -u press-8 -P \"\$password\" \
            -q 1 -t readings/$2/press-8 -m $3"
}

# table_has GUEST PATTERN [COUNT]: so many readings match this pattern of LIKE, and each is there once.
table_has() {
    local query="SELECT count(*), count(DISTINCT payload) FROM glocal_messages WHERE payload LIKE '$2'"
    prints "$1" "sudo -iu postgres psql glocal -At <<<\"$query\"" "${3:-1}|${3:-1}"
}

# check_path GUEST READING: the proxy, the broker and the forward of a hub all work.
check_path() {
    check "the proxy takes the reading '$2'" soon publish_by_proxy "$1" hq "$2"
    check 'the forward writes it into the table' soon table_has "$1" "$2"
}

# check_proxy_status GUEST
check_proxy_status() {
    must 'a faulty login' at "$1" 'echo faulty | sudo tee -a /var/lib/glocal-proxy/logins'
    check "$1: the status has the proxy's problem" soon mentions "$1" 'sudo glocal status' 'the proxy 0.0.0.0-8884: .*logins'
    must 'the proxy stops' at "$1" 'sudo systemctl stop glocal-proxy@plant; sudo sed -i /^faulty/d /var/lib/glocal-proxy/logins'
    check "$1: the status reports a stopped proxy" soon mentions "$1" 'sudo glocal status' 'the proxy .* does not run'
    must 'the proxy starts' at "$1" 'sudo systemctl start glocal-proxy@plant'
    check "$1: both problems end" soon status_lacks "$1" 'the proxy'
}

# is_owned_by GUEST SERVICE USER: this user has all files of the service.
is_owned_by() { prints "$1" "sudo find /var/lib/glocal-$2 -printf '%u\n' | sort -u" "$3"; }

# can_read GUEST SERVICE NAMES: the service's unit can read exactly these secrets.
can_read() { prints "$1" "sudo bash -s $2" "$3" <"$REPO/tests/machines/readable.sh"; }

# check_users GUEST
check_users() {
    check "the proxy's unit reads only its own secret, also through /proc" can_read "$1" proxy proxy.key
    check "the forward's unit reads only its own secret, also through /proc" can_read "$1" forward password
    check "the proxy's user owns its files" is_owned_by "$1" proxy glocal-proxy
    check "the forward's user owns its files" is_owned_by "$1" forward glocal-forward
}
