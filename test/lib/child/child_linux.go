package child

import "syscall"

// DieWithParent returns attributes that make the kernel kill a process when this one exits.
func DieWithParent() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }
