// Package privdrop keeps root from lending its privileges to the user that a gateway runs as.
//
// That user faces the network, so assume that it is an attacker. It controls every name and byte in the data directory: a file
// there may be a link to /etc/shadow, or become one between two system calls, and the site config there may name any path. Root
// can't check its way out of that. So it does not touch such a directory as root:
//
//	user := Find(dir)     who controls the directory
//	user.Enter()          from here on, the kernel checks this process as that user
//	AsRoot(f)             an exception, for one goroutine: the administrator's own files, systemctl
//	Leave()
//
// [Do] is the first, second and last step in one. Files that root creates in between belong to the user, as they should. The
// commands get all this by default: gatewayFlags.load in agent/cli enters before it returns the path of a data directory.
//
// Only the effective IDs change. The real user ID stays 0 and the process is not dumpable, so the user can't trace or signal it,
// or use its /proc/PID/root, fd or environ. That is why this package starts no child process as the user: the user could take
// over such a child, and with it a view of the system without the service's sandbox, root's environment, and root's terminal.
//
// Files that root does rely on, such as the keys for upgrades, have to pass [CheckRootOnly].
//
// For a process that root has not started, and on other systems than Linux, nothing here changes any ID.
package privdrop
