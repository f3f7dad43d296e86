#!/usr/bin/env bash
# Checks that the host has the programs and headers that a step needs. For root on a host with apt, it installs those that are
# missing. Everybody else is told which packages to install. Quick and harmless when nothing is missing.
# usage: packages.sh GROUP...; the groups are the cases below.
. "$(dirname "$0")/env.sh"
# An ordinary user's PATH lacks these.
PATH="$PATH:/usr/sbin:/sbin"

# usage: exists WHAT; WHAT is a program, an absolute path with wildcards, a header such as seccomp.h, python:MODULE or deb:PACKAGE.
exists() {
    case "$1" in
        /*) compgen -G "$1" >/dev/null ;;
        *.h) echo "#include <$1>" | cc -E - >/dev/null 2>&1 ;;
        libclang) ldconfig -p | grep 'libclang[-.][0-9s]' >/dev/null ;;
        python:*) /usr/bin/python3 -c "import ${1#*:}" 2>/dev/null ;;
        deb:*) dpkg-query -W -f='${Status}' "${1#*:}" 2>/dev/null | grep -q 'install ok installed' ;;
        # The demo's image has no C library, so its busybox must not need one.
        static-busybox) command -v busybox >/dev/null && ! ldd "$(command -v busybox)" >/dev/null 2>&1 ;;
        *) command -v "$1" >/dev/null ;;
    esac
}

missing=()
apt_packages=()
dnf_packages=()
# usage: need WHAT [APT_PACKAGE [DNF_PACKAGE]]; the packages default to the name before them.
need() {
    exists "$1" && return
    missing+=("${1#deb:}")
    apt_packages+=("${2:-$1}")
    dnf_packages+=("${3:-${2:-$1}}")
}

# usage: need_debian PACKAGE...; for the steps that work only on Debian, because they put its packages into images.
need_debian() {
    command -v dpkg-query >/dev/null || { echo "this step works only on Debian, where it needs: $*" >&2; exit 1; }
    local package
    for package in "$@"; do need "deb:$package" "$package"; done
}

for group in "$@"; do
    case "$group" in
        compiler)
            need cc gcc
            need stdio.h libc6-dev glibc-devel
            need make
            need git
            need '/etc/ssl/certs/ca-*.crt' ca-certificates ;;
        rocksdb)
            need g++ g++ gcc-c++
            need clang++ clang
            need libclang libclang-dev clang-devel ;;
        runc)
            need seccomp.h libseccomp-dev libseccomp-devel
            need pkg-config pkg-config pkgconf-pkg-config ;;
        check) need shellcheck shellcheck ShellCheck ;;
        package)
            need ssh-keygen openssh-client openssh-clients
            need jq
            need rpmbuild rpm rpm-build ;;
        cross-amd64 | cross-arm64)
            arch="${group#*-}"
            # The image gets the libraries of the other architecture's own packages. Those of the cross compiler have no security updates.
            need_debian "crossbuild-essential-$arch" "libc6:$arch" "libstdc++6:$arch" "libseccomp-dev:$arch"
            dpkg --print-foreign-architectures | grep -qx "$arch" || as_root dpkg --add-architecture "$arch" ;;
        run)
            need sysctl procps procps-ng
            need curl
            need nft nftables
            need conntrack conntrack conntrack-tools
            need ip iproute2 iproute
            need mkfs.ext4 e2fsprogs
            need losetup mount util-linux
            need static-busybox busybox-static busybox ;;
        rootless)
            need curl
            need nft nftables
            need ip iproute2 iproute
            need newuidmap uidmap shadow-utils
            need pasta passt
            need static-busybox busybox-static busybox ;;
        registry)
            need docker-registry docker-registry docker-distribution
            need skopeo ;;
        test)
            need_debian crun runc docker-registry skopeo jq rpm mandoc etcd-client postgresql prometheus python3 zstd socat iptables dnsmasq-base
            need_debian openssl tinyproxy-bin containernetworking-plugins xfsprogs openssh-client chromium chromium-driver python3-selenium
            need_debian uidmap passt
            # Debian's package would replace the containerd of Docker's own packages, and remove Docker with it.
            need containerd ;;
        bgp) need bird bird2 bird; need mmdebstrap ;;
        bpf) need_debian clang-19 ;;
        advice) need_debian nfs-common nfs-ganesha nfs-ganesha-mem rpcbind kmod procps ;;
        builders) need buildah ;;
        terminal) need tmux ;;
        vm-amd64 | vm-arm64)
            qemu=(qemu-system-x86 qemu-utils)
            [ "$group" = vm-amd64 ] || qemu=(qemu-system-arm qemu-utils)
            [ "${group#*-}" = "$(host_architecture)" ] || need_debian qemu-user-static
            # The guest's kernel has panicked under Debian 12's own QEMU 7.2.
            if grep -qs '^12\.' /etc/debian_version && [[ "$(dpkg-query -W -f='${Version}' "${qemu[0]}" 2>/dev/null)" != 1:[1-9][0-9]* ]]; then
                install_backports -t bookworm-backports "${qemu[@]}"
            fi
            need_debian "${qemu[@]}" arch-test mmdebstrap openssh-client ;;
        network) need haproxy ;;
        capture) need tcpdump; need wg wireguard-tools; need ping iputils-ping iputils ;;
        ecosystem) need redis-cli redis-tools redis ;;
        node) need conmon ;;
        python)
            need python3
            need python:ensurepip python3-venv python3 ;;
        java)
            need javac openjdk-25-jdk-headless java-25-openjdk-devel
            need mvn maven ;;
        javascript)
            need node nodejs
            need npm ;;
        conformance) need_debian bind9-dnsutils netcat-openbsd bash bzip2 iperf socat stress wget ;;
        *) echo "unknown package group $group" >&2; exit 2 ;;
    esac
done
[ ${#missing[@]} -eq 0 ] && exit 0

if ! can_install; then
    cat >&2 <<TEXT
This step needs programs or headers that are missing: ${missing[*]}
Install them, and run the command again:
  with apt:  sudo apt-get install --no-install-recommends ${apt_packages[*]}
  with dnf:  sudo dnf install ${dnf_packages[*]}
TEXT
    exit 1
fi
step "installing Debian packages: ${apt_packages[*]}"
export DEBIAN_FRONTEND=noninteractive
apt-get update -qq
apt-get install -y -qq --no-install-recommends "${apt_packages[@]}" >/dev/null
