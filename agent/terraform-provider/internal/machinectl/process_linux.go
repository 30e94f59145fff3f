package machinectl

import "syscall"

// exitWithParent keeps machinectl from changing the cluster after the provider has been killed.
func exitWithParent() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
}
