#!/bin/sh
# Writes the file apt.conf, with which apt installs into the empty directory `root`. As on a new host, apt has no list of
# packages yet. Its only repository has the program PROGRAM of this machine, in a package that is named as Debian's is.
# usage: empty-root.sh PROGRAM
set -eu
name=$(dpkg-query --search "*bin/$1" | cut -d: -f1)
install -D "$(command -v "$1")" "package/sbin/$1"
mkdir -p package/DEBIAN repository root/etc/apt/apt.conf.d root/etc/apt/preferences.d root/var/lib/dpkg root/var/log/apt \
    root/var/cache/apt/archives/partial
touch root/var/lib/dpkg/status
dpkg-query --show --showformat 'Package: ${Package}\nVersion: ${Version}\nArchitecture: all\nMaintainer: test\nDescription: test\n' \
    "$name" > package/DEBIAN/control
dpkg-deb --build package repository/package.deb
cat package/DEBIAN/control - > repository/Packages <<END
Filename: ./package.deb
Size: $(stat -c %s repository/package.deb)
SHA256: $(sha256sum < repository/package.deb | cut -d' ' -f1)
END
echo "deb [trusted=yes] file:$PWD/repository ./" > root/etc/apt/sources.list
cat > apt.conf <<END
Dir "$PWD/root";
Dir::State::status "$PWD/root/var/lib/dpkg/status";
DPkg::Options { "--root=$PWD/root"; "--log=$PWD/root/var/log/dpkg.log"; };
END
