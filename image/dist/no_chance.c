// Preloaded into qemu-img, which draws the ids in VMDK, VHD and VHDX from GLib's generator and takes no seed for it.
#include <stdint.h>
#include <stdlib.h>
#include <time.h>

uint32_t g_random_int(void) {
    static uint64_t state;
    if (!state)
        state = strtoull(getenv("NO_CHANCE_SEED"), NULL, 16);
    state = state * 6364136223846793005u + 1442695040888963407u;
    return state >> 32;
}

// A VHD's footer has its creation time, counted from the start of the year 2000.
time_t time(time_t *result) {
    const time_t vhd_epoch = 946684800;
    if (result)
        *result = vhd_epoch;
    return vhd_epoch;
}
