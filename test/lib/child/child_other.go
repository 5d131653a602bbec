//go:build !linux

package child

import "syscall"

// DieWithParent returns no attributes, because it relies on Linux.
func DieWithParent() *syscall.SysProcAttr { return nil }
