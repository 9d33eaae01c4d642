#!/usr/bin/env bash
# Makes the Debian package and the wheel. Sourced by run/package.sh, never run.
#
# Each function takes a processor, and a directory for its work with the binary 'glocal' and THIRD-PARTY-NOTICES. It writes to DIST.

# The units of systemd. They are in the Debian package, and beside it.
UNITS=("$REPO"/run/package/*.service "$REPO"/run/package/*/*.{service,timer})
# Debian demands an address, and the project has none. Whoever distributes the package sets these two variables.
MAINTAINER="${DEBFULLNAME:-The Glocal maintainers} <${DEBEMAIL:-maintainers@glocal.example.org}>"

# Prints the files of the manual, and the pages outside docs that it links to.
manual_files() {
    printf '%s\n' ./*.md .github/*.md certs/README.md mesh-configs/README.md src/*/*/*.md tests/README.md tests/*/README.md LICENSE
    find docs \( -name '.*' -o -name node_modules -o -name __pycache__ \) -prune -o -type f -print
}

debian_changelog() {
    cat <<END
glocal ($VERSION-1) unstable; urgency=medium

  * CHANGELOG.md lists the changes.

 -- $MAINTAINER  $(date --utc --rfc-email --date "@$SOURCE_DATE_EPOCH")
END
}

# debian_files ARCH BINARY TREE
debian_files() {
    local share=$3/usr/share file
    install -D "$2" "$3/usr/bin/glocal"
    install -D -m 644 -t "$3/lib/systemd/system" "${UNITS[@]}"
    install -D -t "$3/usr/libexec/glocal" run/package/{clock/glocal-clock,glocal-separate-users}
    install -D -m 644 run/package/lintian-overrides "$share/lintian/overrides/glocal"
    install -D -m 644 -t "$share/glocal/monitoring" run/package/monitoring/*
    install -D -m 644 -t "$share/glocal" run/package/{*.yaml,shared-user.conf}
    manual_files | while read -r file; do install -D -m 644 "$file" "$share/doc/glocal/$file"; done
    install -m 644 -t "$share/doc/glocal" run/package/copyright
    debian_changelog | gzip -9n >"$share/doc/glocal/changelog.Debian.gz"

    mkdir -p "$share"/{man,bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
    run_for "$1" "$2" man "$share/man/man1" >/dev/null
    gzip -9n "$share"/man/man1/*.1
    run_for "$1" "$2" completions bash >"$share/bash-completion/completions/glocal"
    run_for "$1" "$2" completions zsh >"$share/zsh/vendor-completions/_glocal"
    run_for "$1" "$2" completions fish >"$share/fish/vendor_completions.d/glocal.fish"
}

pack_debian() {
    local tree=$2/deb kib
    debian_files "$1" "$2/glocal" "$tree"
    install -m 644 -t "$tree/usr/share/doc/glocal" "$2/THIRD-PARTY-NOTICES"
    kib=$(du -sk --apparent-size "$tree" | cut -f 1)
    install -D -t "$tree/DEBIAN" run/package/{postinst,prerm,postrm}
    (cd "$tree" && find lib usr -type f -print0 | sort -z | xargs -0 md5sum) >"$tree/DEBIAN/md5sums"
    cat >"$tree/DEBIAN/control" <<END
Package: glocal
Version: $VERSION-1
Architecture: $1
Maintainer: $MAINTAINER
Installed-Size: $kib
Depends: adduser, init-system-helpers (>= 1.52)
Section: net
Priority: optional
Description: $SUMMARY
 A message broker that several organisations can share without trusting each
 other, with its command line.
END
    # Ubuntu would choose zstd, which Debian 11 cannot unpack.
    dpkg-deb --root-owner-group -Zxz --build "$tree" "$DIST" >/dev/null
}

# Installers copy the "scripts" of a wheel to the path, so no Python code runs.
pack_wheel() {
    local base=$2/wheel/glocal-$VERSION
    install -D "$2/glocal" "$base.data/scripts/glocal"
    install -D -m 644 -t "$base.dist-info" LICENSE "$2/THIRD-PARTY-NOTICES"
    cat - README.md >"$base.dist-info/METADATA" <<END
Metadata-Version: 2.1
Name: glocal
Version: $VERSION
Summary: $SUMMARY
License: Apache-2.0
Description-Content-Type: text/markdown

END
    cat >"$base.dist-info/WHEEL" <<END
Wheel-Version: 1.0
Generator: run/package.sh
Root-Is-Purelib: false
Tag: py3-none-manylinux2014_${MACHINES[$1]}
Tag: py3-none-musllinux_1_1_${MACHINES[$1]}
END
    "$VENV/bin/wheel" pack "$2/wheel" --dest-dir "$DIST" >/dev/null
}
