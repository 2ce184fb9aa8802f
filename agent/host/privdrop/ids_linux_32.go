//go:build linux && (arm || 386)

package privdrop

import "golang.org/x/sys/unix"

// On these architectures, the calls without the suffix take 16-bit IDs.
const sysSetresuid, sysSetresgid = unix.SYS_SETRESUID32, unix.SYS_SETRESGID32
