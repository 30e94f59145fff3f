//go:build !linux

package machinectl

import "syscall"

// exitWithParent returns the defaults, because only Linux has a parent-death signal.
func exitWithParent() *syscall.SysProcAttr { return nil }
