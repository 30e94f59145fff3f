# Detects the build host. This file is sourced before anything is installed, so it needs only Bash and coreutils.
# shellcheck shell=bash

# Tests point this at a directory with their own etc, proc and sys.
host_root=${MACHINED_TEST_HOST_ROOT:-}

# os_release KEY: prints a value of the host's os-release file.
os_release() {
    local file
    for file in "$host_root"/{etc,usr/lib}/os-release; do
        [ -r "$file" ] || continue
        # shellcheck source=/dev/null
        (unset "$1" && . "$file" && echo "${!1:-}")
        return
    done
}

# Prints the host's distribution and version, such as debian-13. ID_LIKE is ignored: the build takes its mirror, its archive keys and
# the initrd's binaries from the host, and derivatives such as Ubuntu have their own.
host_release() { echo "$(os_release ID)-$(os_release VERSION_ID)"; }

host_is_supported() { [[ $(host_release) == debian-1[23] ]]; }

# Succeeds if recipes have to run in the build container. Exits if MACHINED_CONTAINER is invalid.
uses_container() {
    case ${MACHINED_CONTAINER:-} in
    podman | docker) return 0 ;;
    none) return 1 ;;
    '') [ "$(uname -s)" = Linux ] && ! host_is_supported ;;
    *)
        echo "invalid MACHINED_CONTAINER=$MACHINED_CONTAINER: use podman, docker or none" >&2
        exit 2
        ;;
    esac
}

# Prints the container engine's command, or fails if the engine is not installed.
container_engine() {
    local engine
    for engine in podman docker; do
        if [ "${MACHINED_CONTAINER:-$engine}" = $engine ] && command -v $engine >/dev/null; then
            echo $engine
            return
        fi
    done
    return 1
}
