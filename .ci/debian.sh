# Functions that unpack Debian or Ubuntu packages into the current folder. They need no root, and leave the system as
# it is. Call `prepare_apt` first.
# shellcheck shell=bash

# Takes the absolute path of a new folder for apt's files.
prepare_apt() {
    apt_folder=$1
    mkdir -p "$apt_folder"
    # The system's hooks in APT::Update would rebuild the system's caches.
    cat >"$apt_folder/apt.conf" <<END
#clear APT::Update;
Acquire::Languages "none";
APT::Sandbox::User "root";
Dir::Cache "$apt_folder";
Dir::Cache::pkgcache "pkgcache.bin";
Dir::Log "$apt_folder";
END
}

# Takes the name and the value of a setting.
configure_apt() {
    echo "$1 \"$2\";" >>"$apt_folder/apt.conf"
}

apt_get() {
    apt-get -qq --config-file "$apt_folder/apt.conf" "$@"
}

# Fetches package lists, which replace the system's in all later calls.
fetch_private_lists() {
    mkdir -p "$apt_folder/lists/partial"
    configure_apt Dir::State::Lists "$apt_folder/lists"
    apt_get update >&2
}

# Unpacks exactly these packages, and links their shared libraries into `libraries`.
unpack_packages() {
    local archive
    rm -f ./*.deb
    apt_get download "$@" >&2 || return

    for archive in *.deb; do
        dpkg-deb --extract "$archive" . && rm "$archive" || return
    done
    mkdir libraries && find . -path '*/lib/*-linux-*/*.so.*' -exec ln -sf ../{} libraries \;
}

# Prints the packages that the programs of a package need and the machine lacks.
missing_dependencies() {
    # The C library must match the system's loader. LLVM and its Z3 only serve PostgreSQL's JIT.
    apt_get install --simulate --no-install-recommends "$1" | awk '
        $1 != "Inst" || $2 ~ /^libc6|^libc-(bin|dev|l10n)|llvm|z3|perl/ { next }
        $2 ~ /^(lib|lua)/ { print $2 }
        $2 ~ /^postgresql-[0-9]+$/ { print $2; sub(/-/, "-client-", $2); print $2 }'
}

unpack_with_dependencies() {
    local dependencies
    # shellcheck disable=SC2086 # One word for each package.
    dependencies=$(missing_dependencies "$1") && unpack_packages "$@" $dependencies
}

# Unpacks packages from the machine's own sources, with the libraries that the first one lacks.
unpack() {
    command -v apt-get >/dev/null || return
    echo "Downloading $*." >&2

    if [ ! -d "$apt_folder/lists" ]; then
        unpack_with_dependencies "$@" 2>/dev/null && return
        # The system's lists are missing or stale. A source that fails may well be an unrelated one.
        fetch_private_lists || true
    fi
    unpack_with_dependencies "$@"
}

# Takes the path of an unpacked program. Writes bin/NAME, which starts it with its libraries, and tries that.
write_launcher() {
    local launcher=bin/${1##*/}
    mkdir -p bin
    cat >"$launcher" <<END
#!/bin/sh
folder=\${0%/*}/..
LD_LIBRARY_PATH=\$folder/libraries exec "\$folder/$1" "\$@"
END
    chmod +x "$launcher" && "$launcher" --version >/dev/null 2>&1
}

# The package redis-tools has the server as redis-check-rdb. The program goes by the name that it was started with.
write_redis_launcher() {
    ln -f usr/bin/redis-check-rdb usr/bin/redis-server && write_launcher usr/bin/redis-server
}
