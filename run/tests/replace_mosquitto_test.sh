#!/usr/bin/env bash
# Glocal takes the place of a running Mosquitto, with its files and ports. Its clients return by themselves, also after a restore.
#
# tier: complete
# needs: python jq openssl mosquitto nginx
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"
# shellcheck source=run/lib/machine.sh
source "$REPO/run/lib/machine.sh"

usage() { say 'usage: run/tests/replace_mosquitto_test.sh'; }

case $* in
    '') ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac
install_packages mosquitto nginx
need_tool mosquitto
need_tool nginx nginx-light
"$REPO/tests/clients/install.sh" mqtt >/dev/null
temporary_hosts replace-mosquitto
RUN=$MESH_DIR/run
ETC=$RUN/etc
read -r PLAIN TLS WS WSS FRONT MQTT < <(free_ports 6 | paste -s)
DEVICES=("old:one@mqtts://127.0.0.1:$TLS" "4711:two@ws://127.0.0.1:$WS/small" "hall/press:three@wss://127.0.0.1:$WSS" "panel:four@wss://127.0.0.1:$FRONT")
CLIENTS=$((${#DEVICES[@]} + 1))

# background NAME COMMAND…: runs until stop_subscriber NAME.
background() {
    "${@:2}" >"$RUN/$1.out" 2>"$RUN/$1.err" </dev/null &
    say "$!" >"$RUN/$1.sub"
    disown
}

# The commands of 'man mosquitto-tls'. With OpenSSL 3.0, they give the server a certificate of X.509 version 1.
make_certificates() {
    openssl req -new -x509 -days 365 -extensions v3_ca -nodes -subj /CN=plant-ca -keyout "$ETC/ca.key" -out "$ETC/ca.crt" &&
        openssl genrsa -out "$ETC/server.key" 2048 &&
        openssl req -out "$ETC/server.csr" -key "$ETC/server.key" -new -subj /CN=localhost &&
        sign_certificate 365
}
sign_certificate() { openssl x509 -req -in "$ETC/server.csr" -CA "$ETC/ca.crt" -CAkey "$ETC/ca.key" -CAcreateserial -out "$ETC/server.crt" -days "$1"; }

hash_passwords() {
    mosquitto_passwd -H sha512 -b "$ETC/passwd" old one && mosquitto_passwd -b "$ETC/passwd" 4711 two &&
        mosquitto_passwd -b "$ETC/passwd" hall/press three && mosquitto_passwd -b "$ETC/passwd" panel four &&
        mosquitto_passwd -H sha512 -b "$ETC/passwd" shell five
}

start_old_servers() {
    local tls="certfile $ETC/server.crt"$'\n'"keyfile $ETC/server.key"
    printf '%s\n' "user $(id -un)" "password_file $ETC/passwd" "listener $PLAIN 127.0.0.1" "listener $TLS 127.0.0.1" "$tls" \
        "listener $WS 127.0.0.1" 'protocol websockets' 'socket_domain ipv4' \
        "listener $WSS 127.0.0.1" 'protocol websockets' 'socket_domain ipv4' "$tls" >"$ETC/mosquitto.conf"
    cat >"$ETC/nginx.conf" <<END
daemon off; master_process off; pid nginx.pid; events {}
http {
    access_log off;
    $(printf '%s_temp_path .; ' client_body proxy fastcgi uwsgi scgi)
    server {
        listen 127.0.0.1:$FRONT ssl;
        ssl_certificate server.crt;
        ssl_certificate_key server.key;
        location /mqtt {
            proxy_pass http://127.0.0.1:$WS;
            proxy_http_version 1.1;
            proxy_set_header Upgrade \$http_upgrade;
            proxy_set_header Connection "upgrade";
            proxy_set_header Host \$host;
        }
    }
}
END
    background mosquitto mosquitto -c "$ETC/mosquitto.conf"
    background nginx nginx -p "$ETC" -c nginx.conf -e stderr
    eventually 20 announce first
}

announce() { mosquitto_pub -p "$PLAIN" -u shell -P five -q 1 -t news -m "$1"; }
hearers() { cat "$RUN"/{paho,shell}.out | grep -E "(^| )$1$" | sort -u | wc -l; }
all_hear() { announce "$1" && same "$(hearers "$1")" "$CLIENTS"; }
connections() { grep -c connected "$RUN/paho.out"; }
status_has() { { on b1 status || true; } | grep -E -- "$1"; }
is_quiet() { ! status_has proxy; }

mkdir "$ETC" && install -m 600 /dev/null "$ETC/passwd"
must 'the certificates are made' make_certificates
must 'the passwords have hashes of two ages' hash_passwords
say 'broken:no-hash' >>"$ETC/passwd"
must 'Mosquitto and nginx start' start_old_servers
background paho "$REPO/tests/clients/mqtt/.venv/bin/python" -B -P "$REPO/tests/mqtt/returning.py" "$ETC/ca.crt" "${DEVICES[@]//127.0.0.1/localhost}"
background shell mosquitto_sub -h localhost -p "$TLS" --cafile "$ETC/ca.crt" -u shell -P five -t news
check 'Mosquitto serves all clients' eventually 30 all_hear mosquitto

say '── the switch'
must 'hq starts' start_controller acme
must 'a site joins' join_broker plant/b1 acme --site --mqtt-port "$MQTT"
{ say name && cut -d: -f1 "$ETC/passwd" | tr / -; } >"$RUN/names.csv"
must 'the devices are enrolled' on hq enrol acme/plant "$RUN/names.csv" --out "$ETC/devices"
ln -s hall-press "$ETC/devices/hall%2Fpress"
stop_subscriber mosquitto
must 'the proxy takes its files and ports' listen proxy b1 proxy --logins "$ETC/passwd" --devices "$ETC/devices" --tls-cert "$ETC/server.crt" \
    --tls-key "$ETC/server.key" --mqtt "$PLAIN" --mqtt-tls "$TLS" --mqtt-ws "$WS" --mqtt-wss "$WSS"
check 'each client returns' eventually 90 all_hear glocal
check "the site's status names the line that gives no login" eventually 30 status_has 'passwd:6: .*broken is refused'

say '── SIGHUP'
BEFORE=$(connections)
sed -i /^broken/d "$ETC/passwd"
must 'the same passwords get new salts' hash_passwords
kill -HUP "$(<"$RUN/proxy.sub")"
check 'the status is clean' eventually 30 is_quiet
check 'the proxy has read the certificate again' eventually 20 has_said proxy 'the new certificate is in force'
check 'all clients hear on' eventually 30 all_hear salted
check 'none was disconnected' same "$(connections)" "$BEFORE"
cp "$ETC/server.crt" "$RUN/valid.crt"
must 'the certificate ends' sign_certificate 0
check 'the status says so' eventually 30 status_has 'critical.*server.crt.* has ended'
cp "$RUN/valid.crt" "$ETC/server.crt"
check 'until it is replaced' eventually 30 is_quiet

say '── a restore of the site'
must 'the site is saved' on b1 backup "$RUN/backups" --key-file "$RUN/backup.key"
stop_subscriber proxy
check 'the status misses a stopped proxy' eventually 30 status_has 'proxy .* does not run'
stop_broker b1
rm -r "$(state_of b1)" "$ETC"/{passwd,devices,server.key}
COMMAND=$(on b1 restore "$RUN/backups" --key-file "$RUN/backup.key" | sed -n 's/^Start its proxy with: glocal //p')
must 'the site starts again' start_broker b1
must 'the restore has printed the command of its proxy' eval "listen proxy b1 $COMMAND"
check 'each client returns' eventually 150 all_hear restored
check 'the status is clean again' eventually 30 is_quiet
summary
