#!/usr/bin/env bash
# The processors that Glocal is packed for. They have the names of Debian and of images. Sourced after lib.sh, never run.

# Their names in Linux, Rust, qemu and wheels.
declare -A MACHINES=([amd64]=x86_64 [arm64]=aarch64)

case $(uname -m) in
    x86_64) NATIVE_ARCH=amd64 ;;
    aarch64) NATIVE_ARCH=arm64 ;;
    *) die "packages cannot be made on $(uname -m)" 'use a machine with amd64 or arm64' ;;
esac

target_of() { say "${MACHINES[$1]}-unknown-linux-gnu"; }

compiler_for() { if [ "$1" = "$NATIVE_ARCH" ]; then say cc; else say "${MACHINES[$1]}-linux-gnu-gcc"; fi; }

# arch_of FILE: prints the processor of a program.
arch_of() {
    case $(LC_ALL=C readelf --file-header "$1") in
        *Machine:*X86-64*) say amd64 ;;
        *Machine:*AArch64*) say arm64 ;;
        *) return 1 ;;
    esac
}

# run_for ARCH PROGRAM [ARGUMENT…]: runs a static program, under qemu if it is for another processor. It cannot start further ones.
run_for() { if [ "$1" = "$NATIVE_ARCH" ]; then "${@:2}"; else "qemu-${MACHINES[$1]}" "${@:2}"; fi; }
