// The part of the settings check that all programs share. The other modules link to this file.

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// checkArgument selects the settings check if it is the first argument. Upstream's own builds exit with an error on
// such an argument, so a caller cannot start a server by mistake.
const checkArgument = "machined-check-settings"

// memoryLimit is the limit of the check's data segment in bytes. The API server's check needs about a tenth.
const memoryLimit = 1 << 30

// notCheckedError reports that the check cannot tell whether the program would start.
type notCheckedError struct{ error }

// verdict is the last line on standard output. Both fields are empty if the program accepts its settings.
type verdict struct {
	Refused    string `json:"refused"`
	NotChecked string `json:"notChecked"`
}

// checkSettingsIfRequested runs check with the program's flags and exits, if the first argument is checkArgument.
func checkSettingsIfRequested(check func(flags []string) error) {
	if len(os.Args) < 2 || os.Args[1] != checkArgument {
		return
	}
	var result verdict
	if err := confine(); err != nil {
		result.NotChecked = err.Error()
	} else if err := check(os.Args[2:]); errors.As(err, new(notCheckedError)) {
		result.NotChecked = err.Error()
	} else if err != nil {
		result.Refused = err.Error()
	}
	fmt.Println()
	if json.NewEncoder(os.Stdout).Encode(result) != nil {
		os.Exit(1)
	}
	os.Exit(0)
}

// confine limits the process's memory, and makes socket(2) fail in all threads. Upstream's constructors start
// goroutines that contact OIDC issuers, KMS plugins and trace collectors, and none of them may succeed.
func confine() error {
	if err := unix.Setrlimit(unix.RLIMIT_DATA, &unix.Rlimit{Cur: memoryLimit, Max: memoryLimit}); err != nil {
		return fmt.Errorf("cannot limit the check's memory: %w", err)
	}
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // loads the system call's number
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_SOCKET, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	// The flag no_new_privs belongs to a thread, and the filter must be installed from the same thread.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("cannot drop the check's privileges: %w", err)
	}
	// The package has no wrapper for seccomp(2), which takes a pointer to the filter.
	thread, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_TSYNC,
		uintptr(unsafe.Pointer(&program)))
	if errno != 0 || thread != 0 {
		return fmt.Errorf("cannot block the check's network access: %w", errno)
	}
	return nil
}
