// Preloaded into qemu-img, which draws the ids in VMDK and VHDX from GLib's generator and takes no seed for it.
#include <stdint.h>
#include <stdlib.h>

uint32_t g_random_int(void) {
    static uint64_t state;
    if (!state)
        state = strtoull(getenv("NO_CHANCE_SEED"), NULL, 16);
    state = state * 6364136223846793005u + 1442695040888963407u;
    return state >> 32;
}
