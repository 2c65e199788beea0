# shellcheck shell=bash
# Installs what the gate needs, for scripts/test. What is not a package of the system goes below $TOOLS.

NEXTEST=0.9.132 # as in .config/nextest.toml

# Installs what the real clients' tests run with; on systems other than Debian, says what is missing.
install() {
    local missing=()
    command -v make >/dev/null || missing+=(make) # jemalloc is built with it
    command -v curl >/dev/null || missing+=(curl)
    command -v openssl >/dev/null || missing+=(openssl)
    command -v redis-cli >/dev/null || missing+=(redis-tools)
    command -v redis-server >/dev/null || missing+=(redis-server)
    command -v faketime >/dev/null || missing+=(faketime) # wrong clocks
    command -v chromium >/dev/null || missing+=(chromium)
    PATH=$PATH:/usr/sbin command -v haproxy >/dev/null || missing+=(haproxy)
    PATH=$PATH:/usr/sbin command -v ip >/dev/null || missing+=(iproute2)
    if ((${#missing[@]})); then
        if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
            echo "missing: ${missing[*]}; install them, or run this as root on Debian"
            return 1
        fi
        apt-get update -q && DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "${missing[@]}" || return 1
    fi
    cargo fmt --version >/dev/null 2>&1 && cargo clippy --version >/dev/null 2>&1 || rustup component add rustfmt clippy || return 1
    command -v promtool >/dev/null || unpack_promtool || return 1
    has_nextest || install_nextest || return 1
    has_languages
}

# Debian's are too old, so these are not installed.
has_languages() {
    local missing=()
    [ "$(major_version node)" -ge 26 ] || missing+=("Node 26")
    [ "$(major_version javac)" -ge 25 ] || missing+=("Java 25")
    command -v mvn >/dev/null || missing+=(Maven)
    go -C tests/clients/table/go list -m >/dev/null 2>&1 || missing+=("Go 1.27")
    ((${#missing[@]} == 0)) || { printf 'missing: %s\n' "${missing[@]}"; return 1; }
}

# major_version PROGRAM: prints 0 if it is missing.
major_version() {
    [[ $("$1" --version 2>/dev/null) =~ [0-9]+ ]] && echo "${BASH_REMATCH[0]}" || echo 0
}

# Installing Debian's package would start a Prometheus, so only the tool is taken out of it. Later releases package it by itself.
unpack_promtool() (
    command -v apt-get >/dev/null || { echo "missing: promtool, which comes with Prometheus"; return 1; }
    [ "$(id -u)" != 0 ] || apt-get update -q
    mkdir -p "$TOOLS" && cd "$TOOLS" || return 1
    apt-get download -q promtool 2>/dev/null || apt-get download -q prometheus || return 1
    dpkg-deb --fsys-tarfile prom*.deb | tar -x -C "$TOOLS" --strip-components 3 ./usr/bin/promtool && rm prom*.deb
)

# Whether one is there that is new enough for the configuration.
has_nextest() {
    cargo nextest show-config version > /dev/null 2>&1
}

install_nextest() {
    if command -v micromamba > /dev/null; then
        micromamba create -q -y -p "$TOOLS/nextest" -c conda-forge "cargo-nextest=$NEXTEST"
    else
        cargo install --locked --debug --root "$TOOLS/nextest" --target-dir "$TOOLS/nextest/build" "cargo-nextest@$NEXTEST"
    fi && ln -sf nextest/bin/cargo-nextest "$TOOLS/cargo-nextest"
}
