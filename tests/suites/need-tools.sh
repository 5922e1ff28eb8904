#!/bin/sh
# need-tools.sh COMMAND:PACKAGE ... - the commands that tests compare with must be there.
# Debian's package manager installs them, as root or through sudo. Otherwise the missing are named.
set -eu
PATH=$PATH:/usr/sbin:/sbin
missing=
for pair; do
    command -v "${pair%%:*}" >/dev/null 2>&1 || missing="$missing ${pair#*:}"
done
[ -n "$missing" ] || exit 0
sudo=
[ "$(id -u)" = 0 ] || sudo=sudo
apt_get() {
    # SYSTEMD_OFFLINE: systemctl starts none of the packages' units.
    $sudo env DEBIAN_FRONTEND=noninteractive SYSTEMD_OFFLINE=1 apt-get "$@" >/dev/null
}
if command -v apt-get >/dev/null && command -v "${sudo:-env}" >/dev/null; then
    echo "installing with ${sudo:+sudo }apt-get:$missing" >&2
    # shellcheck disable=SC2086  # a list of packages
    apt_get update -qq && apt_get install -qq -y --no-install-recommends $missing && exit
fi
echo "the tests need these packages; install them first:$missing" >&2
exit 1
