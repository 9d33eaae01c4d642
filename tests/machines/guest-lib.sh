#!/usr/bin/env bash
# Boots the guests, and runs commands in them. Sourced by run.sh, never run.
#
# All of qemu runs in one network namespace without a route out. A guest's eth0 carries only the test's SSH. Its eth1 is
# the uplink: 'hq' has a public address, and the others are behind qemu's NAT, where nobody can dial them.

declare -A SSH_PORTS=([hq]=2201 [plant]=2202 [spare]=2203)
# Backstop for a boot or a command under emulation, in seconds.
GUEST_SECONDS_MAX=600
KERNEL_OPTIONS='root=/dev/nvme0n1 rootwait rw console=ttyS0 net.ifnames=0 quiet systemd.show_status=error'
# These save time under emulation. With random addresses, qemu translates each program again at every start.
KERNEL_OPTIONS+=' norandmaps mitigations=off cryptomgr.notests init_on_alloc=0 no_timer_check systemd.mask=getty.target'

make_network() {
    ! in_netns lab true 2>/dev/null || return 0
    netns_add lab
    in_netns lab ip tuntap add public mode tap
    in_netns lab ip address add 192.0.2.1/24 dev public
    in_netns lab ip link set public up
}

# at GUEST SCRIPT: runs shell commands as a user who may use sudo. The first failure ends them.
at() {
    in_netns lab timeout "$GUEST_SECONDS_MAX" ssh -F none -i "$MESH_DIR/key" -p "${SSH_PORTS[$1]}" -o BatchMode=yes \
        -o IdentityAgent=none -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR -o ConnectTimeout=20 \
        -o ControlMaster=auto -o ControlPersist=yes -o "ControlPath=\"$MESH_DIR/$1.ssh\"" anna@127.0.0.1 "set -eo pipefail; $2"
}

# send GUEST FILE…: copies files into the user's home.
send() {
    local file
    for file in "${@:2}"; do at "$1" "cat >'${file##*/}'" <"$file" || return 1; done
}

is_off() { ! alive "$MESH_DIR/$1.pid"; }

# power_on GUEST [RTC [offline]]: RTC is the date of its hardware clock. Offline, the guest has no uplink.
power_on() {
    local disk=$MESH_DIR/$1.img backend=user,ipv6=off uplink=()
    is_off "$1" || return 0
    [ -e "$disk" ] || cp --sparse=always "$MESH_DIR/base.img" "$disk"
    [ "$1" != hq ] || backend=tap,ifname=public,script=no,downscript=no
    [ "${3:-}" = offline ] || uplink=(-netdev "$backend,id=uplink" -device 'virtio-net-pci,netdev=uplink,romfile=')
    # The kernel has a built-in driver for NVMe, and so needs no initramfs.
    in_netns lab "${QEMU[@]}" -accel tcg -cpu Westmere -m 1536 -nodefaults -display none -rtc "base=${2:-utc}" \
        -kernel "$CACHE/debian/vmlinuz" -serial "file:$MESH_DIR/$1.console" \
        -append "$KERNEL_OPTIONS systemd.hostname=$1" \
        -drive "file=$disk,format=raw,if=none,id=disk" -device nvme,drive=disk,serial=disk -device virtio-rng-pci \
        -netdev "user,id=console,restrict=on,ipv6=off,net=10.0.9.0/24,hostfwd=tcp:127.0.0.1:${SSH_PORTS[$1]}-:22" \
        -device virtio-net-pci,netdev=console,romfile= "${uplink[@]}" -daemonize -pidfile "$MESH_DIR/$1.pid"
}

# Works as power_on, and waits for a login.
boot() {
    must "qemu starts $1" power_on "$@"
    must "$1 boots" eventually "$GUEST_SECONDS_MAX" at "$1" true
}

boot_empty() {
    cut_power "$1"
    rm -f "$MESH_DIR/$1.img"
    boot "$1"
}

# The guest loses all that it has not written to its disk.
cut_power() {
    is_off "$1" || kill -KILL "$(<"$MESH_DIR/$1.pid")"
    poll_for 60 is_off "$1"
    rm -f "$MESH_DIR/$1".{pid,ssh}
}

shut_down() {
    # The connection may close before the command returns.
    at "$1" 'sudo systemctl poweroff' >/dev/null 2>&1 || true
    must "$1 shuts down" eventually "$GUEST_SECONDS_MAX" is_off "$1"
}

end_guests() {
    local guest
    for guest in "${!SSH_PORTS[@]}"; do cut_power "$guest"; done
    netns_clean
}
