// Sizes the garbage collector's headroom to the machine. The Kubernetes and etcd folders link to this file.
//
// By default, Go collects when the heap has doubled, so a busy server with a small heap collects several times a second.
// A higher GOGC would also multiply a large heap. A minimum headroom costs a fixed amount of memory, and has no
// effect once the live heap is larger than the headroom.

package main

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"syscall"
)

const (
	mebibyte = 1 << 20
	// A machine with at most this much memory has Go's default headroom after the start.
	smallMachineMemory = 4096 * mebibyte
	// A machine with at least this much memory gets the full headroom.
	largeMachineMemory = 12288 * mebibyte
	// Go never sets its heap goal below this size times GOGC/100.
	goMinimumHeap    = 4 * mebibyte
	defaultGCPercent = 100
	// After a collection, Go applies the previous percentage to the new live heap until the percentage is adjusted.
	maxGCPercent = 1000
)

// keepHeapHeadroom lets the heap grow by up to fullHeadroom bytes between collections, depending on the machine's memory.
// Before the next collection only, a small machine also grants startupHeadroom bytes, up to a sixteenth of its memory.
// The function does nothing if GOGC is set.
func keepHeapHeadroom(startupHeadroom, fullHeadroom uint64) {
	var info syscall.Sysinfo_t
	if os.Getenv("GOGC") != "" || syscall.Sysinfo(&info) != nil {
		return
	}
	memory := info.Totalram * uint64(info.Unit)
	headroom := headroomForMemory(memory, fullHeadroom)
	setHeadroom(max(headroom, min(startupHeadroom, memory/16)))
	adjustAfterEachCollection(headroom)
}

func headroomForMemory(memory, fullHeadroom uint64) uint64 {
	spare := min(max(memory, smallMachineMemory), largeMachineMemory) - smallMachineMemory
	return spare / mebibyte * fullHeadroom / ((largeMachineMemory - smallMachineMemory) / mebibyte)
}

func setHeadroom(headroom uint64) {
	// GOGC is a percentage of the sum of these sizes.
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/stack:bytes"}, {Name: "/gc/scan/globals:bytes"}}
	metrics.Read(samples)
	var inUse uint64
	for _, sample := range samples {
		inUse += sample.Value.Uint64()
	}
	percent := 100 * headroom / max(inUse, goMinimumHeap)
	debug.SetGCPercent(int(min(max(percent, defaultGCPercent), maxGCPercent)))
}

func adjustAfterEachCollection(headroom uint64) {
	// The next collection frees this object. The object holds a pointer, so that Go does not pack it with live objects.
	runtime.AddCleanup(new(*byte), func(headroom uint64) {
		setHeadroom(headroom)
		adjustAfterEachCollection(headroom)
	}, headroom)
}
