#!/usr/bin/env bash
# Provides qemu, and the disk from which each guest starts. Both are kept in CACHE. Sourced by run.sh, never run.

HUB_ADDRESS=192.0.2.10
GUEST_PACKAGES=systemd-sysv,udev,dbus,kmod,sudo,adduser,iproute2,procps,openssh-server,openssl,jq,tiny-initramfs
GUEST_PACKAGES+=,linux-image-cloud-amd64,postgresql,mosquitto-clients,podman,crun,netavark,iptables

# Unpacks qemu if the machine has none. An installation would remove a qemu-utils of another version.
# shellcheck disable=SC2034 # guest-lib.sh uses QEMU
provide_qemu() {
    local prefix=$CACHE/qemu packages package
    QEMU=(qemu-system-x86_64)
    ! has qemu-system-x86_64 || return 0
    QEMU=(env "LD_LIBRARY_PATH=$prefix/usr/lib/x86_64-linux-gnu:$prefix/lib/x86_64-linux-gnu"
        "QEMU_MODULE_DIR=$prefix/usr/lib/x86_64-linux-gnu/qemu"
        "$prefix/usr/bin/qemu-system-x86_64" -L "$prefix/usr/share/qemu" -L "$prefix/usr/share/seabios")
    [ ! -e "$prefix/complete" ] || return 0
    mkdir -p "$prefix"
    apt-get update -qq >/dev/null 2>&1 || true
    mapfile -t packages < <(apt-get install --simulate --no-install-recommends qemu-system-x86 | awk '$1 == "Inst" { print $2 }')
    (cd "$prefix" && apt-get download -qq -o APT::Sandbox::User=root "${packages[@]}")
    for package in "$prefix"/*.deb; do dpkg-deb --extract "$package" "$prefix"; done
    touch "$prefix/complete"
}

provide_debian() {
    [ "$(cat "$CACHE/packages" 2>/dev/null)" != "$GUEST_PACKAGES" ] || return 0
    say 'mmdebstrap makes a Debian 12 for the guests'
    rm -rf --one-file-system "$CACHE/debian"
    unshare --mount mmdebstrap --quiet --variant=apt --include="$GUEST_PACKAGES" bookworm "$CACHE/debian"
    say "$GUEST_PACKAGES" >"$CACHE/packages"
}

# put FILE: writes standard input to a file of the guests.
put() { install -D -m 644 /dev/stdin "$CACHE/debian$1"; }

# The kernel's command line gives each guest its name.
configure_network() {
    rm -f "$CACHE/debian/etc/hostname"
    put /etc/resolv.conf </dev/null
    printf '%s\n' '127.0.0.1 localhost hq plant spare plant.example db.example' "$HUB_ADDRESS hq.example" | put /etc/hosts
    printf '%s\n' '[Match]' Name=eth0 '[Link]' RequiredForOnline=no '[Network]' Address=10.0.9.15/24 |
        put /etc/systemd/network/10-console.network
    printf '%s\n' '[Match]' Name=eth1 Host=hq '[Network]' "Address=$HUB_ADDRESS/24" | put /etc/systemd/network/20-public.network
    printf '%s\n' '[Match]' Name=eth1 '[Network]' Address=10.0.2.15/24 Gateway=10.0.2.2 | put /etc/systemd/network/30-nat.network
}

configure_user() {
    rm -f "$MESH_DIR"/key{,.pub}
    ssh-keygen -q -t ed25519 -N '' -f "$MESH_DIR/key"
    [ -d "$CACHE/debian/home/anna" ] || chroot "$CACHE/debian" useradd --create-home --shell /bin/bash anna
    put /home/anna/.ssh/authorized_keys <"$MESH_DIR/key.pub"
    put /etc/sudoers.d/anna <<<'anna ALL=(ALL:ALL) NOPASSWD: ALL'
}

# Makes MESH_DIR/base.img.
make_base_disk() {
    local root=$CACHE/debian
    configure_network
    configure_user
    # Emulation is slow, so a guest starts only what the tests need.
    rm -rf "$root"/etc/systemd/system/*.wants
    chroot "$root" systemctl --quiet enable ssh systemd-networkd
    # Debian has made this certificate for the name of the machine that ran mmdebstrap.
    openssl req -x509 -newkey rsa:2048 -nodes -days 3650 -subj /CN=db.example -addext subjectAltName=DNS:db.example \
        -addext basicConstraints=CA:FALSE -keyout "$root/etc/ssl/private/ssl-cert-snakeoil.key" \
        -out "$root/etc/ssl/certs/ssl-cert-snakeoil.pem" 2>/dev/null
    mke2fs -q -t ext4 -d "$root" "$MESH_DIR/base.new" 8G >/dev/null
    mv "$MESH_DIR/base.new" "$MESH_DIR/base.img"
}
