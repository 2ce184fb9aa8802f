//go:build linux && (arm || 386)

package privdrop

import "golang.org/x/sys/unix"

// The calls without the suffix take IDs of 16 bits here.
const sysSetresuid, sysSetresgid = unix.SYS_SETRESUID32, unix.SYS_SETRESGID32
