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

# Prints the host's distribution and version, such as debian-13. ID_LIKE is ignored: the build takes its mirror and its archive keys
# from the host, and derivatives such as Ubuntu have their own.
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

# Prints the name of the build container for the checkout in the current directory.
container_name() { echo "machined-$(pwd -P | sha256sum | cut -c1-16)"; }

# Prints the container engine's command, or fails if the engine is not installed. If both engines are installed, the engine that has
# this checkout's container is preferred, then Podman.
container_engine() {
    local engine installed=()
    for engine in podman docker; do
        if [ "${MACHINED_CONTAINER:-$engine}" = $engine ] && command -v $engine >/dev/null; then installed+=("$engine"); fi
    done
    [ ${#installed[@]} -gt 0 ] || return 1
    # For any other user than root, the query would set up Podman's rootless storage.
    if [ ${#installed[@]} -gt 1 ] && [ "$(id -u)" = 0 ]; then
        for engine in "${installed[@]}"; do
            if timeout 20 "$engine" container inspect "$(container_name)" >/dev/null 2>&1; then
                echo "$engine"
                return
            fi
        done
    fi
    echo "${installed[0]}"
}
