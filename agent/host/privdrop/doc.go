// Package privdrop prevents root from lending its privileges to the user that a gateway runs as.
//
// That user is exposed to the network, so it must be treated as an attacker. It controls every name and byte
// in the data directory: a file there may be a link to /etc/shadow, or become one between two system calls,
// and the site config stored there may name any path. No amount of checking makes that safe, so such a
// directory is never accessed as root:
//
//	user := Find(dir)     who controls the directory
//	user.Enter()          from here on, the kernel checks this process as that user
//	AsRoot(f)             an exception, for one goroutine: the administrator's own files, systemctl
//	Leave()
//
// [User.Do] combines the second and last steps. Files created in between belong to the user, as they
// should. CLI commands get this by default: gatewayFlags.load in agent/cli calls Enter before it returns the
// path of a data directory.
//
// Only the effective IDs change. The real user ID stays 0 and the process is not dumpable, so the user can't
// trace or signal it, or use its /proc/PID/root, fd or environ. That is why this package starts no child
// process as the user: the user could take over such a child, and with it a view of the system without the
// service's sandbox, root's environment, and root's terminal.
//
// Files that root does rely on, such as the unit's environment files, must pass [CheckRootOnly].
//
// This package changes no IDs in a process that was not started by root, or on systems other than Linux.
package privdrop
