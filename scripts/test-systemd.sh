#!/usr/bin/env bash
# Installs the Debian package on three machines that boot a real systemd, and follows the manual there.
#   scripts/test-systemd.sh BIN_DIR [RELEASES]    with RELEASES (CONTRIBUTING.md, "Release"), it also upgrades and goes back
#   DEBIAN_MIRROR=URL                             where debootstrap gets the machines' packages
# The machines are containers on a private network. That needs root on Debian; elsewhere, the test reports that it was skipped.
set -euo pipefail
bin=${1:+$(realpath -m -- "$1")} releases=${2:-none}
[ "$releases" = none ] || releases=$(realpath -m -- "$releases")
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
[ -x "$bin/ruvector-cluster" ] || fail "usage: scripts/test-systemd.sh BIN_DIR [RELEASES]"
PATH=$PATH:/usr/sbin:/sbin

skip() { say "left out: systemd: skipped, since it needs $1" && exit; }
[ "$(id -u)" = 0 ] || skip root
grep -qsx ID=debian /etc/os-release || skip Debian
unshare --mount --net --pid --fork true 2>/dev/null || skip "the permission to create namespaces"
need_python
for need in debootstrap:debootstrap systemd-nspawn:systemd-container ip:iproute2 xz:xz-utils pgrep:procps; do
    command -v "${need%:*}" >/dev/null || apt_install "${need#*:}"
done

# The machines run this system's release, since the binaries need its libraries.
image=$(realpath -m "${CARGO_TARGET_DIR:-target}/systemd/image")
if [ ! -d "$image" ]; then
    say "installing Debian in $image"
    rm -rf "$image.partial" && mkdir -p "$image.partial"
    # The machines can't download the package's dependencies.
    debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus,curl,ca-certificates \
        "$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)" \
        "$image.partial" "${DEBIAN_MIRROR:-http://deb.debian.org/debian}" >"$image.log" 2>&1 || fail "debootstrap failed: see $image.log"
    mv "$image.partial" "$image"
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/packages"
package() { scripts/deb.sh "$1" --fast --compress-type=gz --output "$work/packages/" "${@:2}" >/dev/null; }
package "$bin"
if [ "$releases" = none ]; then
    say "left out: systemd: the upgrade, since RELEASES=none"
else
    newest=$(last_release)
    for program in ruvector-cluster vector-node ruvector-sidecar; do
        xz -dc "$releases/$newest/$program.xz" >"$work/$program"
        chmod +x "$work/$program"
    done
    version=$("$work/ruvector-cluster" --version | grep -oE '[0-9]+\.[0-9]+\.[0-9]+' | sed -n 1p)-1
    package "$work" --deb-version "$version"
    # The release's package has the release's units, since this checkout's may pass options that its binaries lack.
    released_package=$(echo "$work"/packages/*_"$version"_*.deb)
    dpkg-deb --raw-extract "$released_package" "$work/released"
    git archive "$newest:deploy/systemd" | tar -x -C "$work/released/usr/lib/systemd/system" --wildcards '*.service' '*.timer'
    dpkg-deb --root-owner-group -Zgzip -z1 --build "$work/released" "$released_package" >/dev/null
fi

# In a network namespace of its own, which holds the machines' bridge, the test can't reach or change this system's network.
MACHINE_IMAGE=$image PACKAGES=$work/packages RUVECTOR_CLUSTER_BIN=$bin PYTHONPATH=tests/deploy PYTHONDONTWRITEBYTECODE=1 \
    unshare --net python3 -m unittest discover -v -s tests/systemd || fail "the test failed"
say "== systemd: passed in $SECONDS s"
