#!/usr/bin/env bash
# Runs as root in a guest, with the argument 'proxy' or 'forward'. Prints the names of the secrets that this service's
# unit can read, directly or through a running service's /proc/PID/root. Only the unit's command is replaced.
set -euo pipefail

UNIT=glocal-$1@probe.service
DROP_INS=/run/systemd/system/$UNIT.d
SECRETS=(/var/lib/glocal/stream-key /var/lib/glocal-proxy/proxy.key /var/lib/glocal-forward/password)
# A restored hub has no root key.
[ ! -e /var/lib/glocal/fabric/root/root.key ] || SECRETS+=(/var/lib/glocal/fabric/root/root.key)
ls "${SECRETS[@]}" >/dev/null

paths=("${SECRETS[@]}")
for service in glocal glocal-proxy@plant glocal-forward@sql; do
    pid=$(systemctl show --value --property MainPID "$service")
    [ "$pid" -gt 0 ]
    paths+=("${SECRETS[@]/#//proc/$pid/root}")
done

mkdir -p "$DROP_INS"
cat >"$DROP_INS/probe.conf" <<END
[Service]
Type=oneshot
Restart=no
EnvironmentFile=
ExecStart=
ExecStart=-/usr/bin/sha256sum ${paths[*]}
StandardOutput=truncate:$DROP_INS/read
StandardError=null
END
systemctl daemon-reload
systemctl start "$UNIT"
sed 's|.*/||' "$DROP_INS/read" | sort -u
rm -r "$DROP_INS"
