package main

import (
	"runtime"
	"runtime/metrics"
	"testing"
	"time"
)

func readMetric(name string) uint64 {
	samples := []metrics.Sample{{Name: name}}
	metrics.Read(samples)
	return samples[0].Value.Uint64()
}

func TestHeadroomGrowsWithMemoryUpToTheLimit(t *testing.T) {
	for gibibytes, expected := range map[uint64]uint64{0: 0, 2: 0, 4: 0, 8: 256, 12: 512, 65536: 512} {
		if found := headroomForMemory(gibibytes<<30, 512*mebibyte) / mebibyte; found != expected {
			t.Errorf("%d GiB of memory give %d MiB of headroom, expected %d", gibibytes, found, expected)
		}
	}
}

func TestExplicitGOGCIsKept(t *testing.T) {
	t.Setenv("GOGC", "100")
	before := readMetric("/gc/gogc:percent")
	keepHeapHeadroom(512*mebibyte, 512*mebibyte)
	if after := readMetric("/gc/gogc:percent"); after != before {
		t.Errorf("GOGC changed from %d to %d", before, after)
	}
}

func TestHeapGoalFollowsAGrowingAndShrinkingHeap(t *testing.T) {
	adjustAfterEachCollection(64 * mebibyte)
	for _, step := range []struct{ live, goal uint64 }{{16, 80}, {200, 400}, {8, 72}} {
		data := make([]byte, step.live*mebibyte)
		for deadline := time.Now().Add(30 * time.Second); ; {
			runtime.GC()
			goal := readMetric("/gc/heap/goal:bytes") / mebibyte
			if goal+2 >= step.goal && goal <= step.goal+2 {
				break
			}
			if time.Now().After(deadline) {
				t.Fatalf("with %d MiB live, the heap goal is %d MiB, expected %d", step.live, goal, step.goal)
			}
		}
		runtime.KeepAlive(data)
	}
}
