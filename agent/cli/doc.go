// Package cli implements the cistern command: it parses arguments, calls the package that does the work, and prints the
// result. Begin reading in root.go, which lists the commands.
//
// Each command lives in one file with its help, flags and output, such as site_join.go for `cistern site
// join`. A very small subcommand shares a file with its parent or its opposite. To add a command, create such
// a file and pass its constructor to the parent's AddCommand. Use gatewayCommand to reach a running gateway
// and send it the admin requests that package api declares, and test it with a script (see TestScripts).
// The remaining files are shared by several commands:
//
//	gateway_*.go, local_gateway.go, service.go      finding a gateway, running or stopped
//	as_root.go                                      accessing the administrator's files after dropping privileges
//	upstream_flags.go                               finding the upstream
//	arguments.go, confirm.go, terminal*.go          input
//	global_flags.go, help.go                        flags shared by all commands, and the help layout
//	output*.go, exit.go, permission.go              tables, progress, errors with hints
//	config_change.go, config_upstream.go            flags and output of commands that change the site config
//
// Work that takes more than a request or two belongs in another package, which knows nothing of flags or
// terminals. It reports progress and asks for confirmation through callbacks. Its errors carry a code and a hint
// from package fault, which exit.go turns into the output and the exit status.
//
//	agent/rollout/configpush    change the site config, directly or through the upstream cluster
//	agent/site/setup            create, join, leave and recover a site
//	agent/admin/useradmin       add, remove, import and sign users
//	agent/admin/dump            decode journal files
//
// Root must not trust the gateway's user. A command that finds its gateway through gatewayFlags is safe by
// default: load drops root privileges before it returns the data directory (see package privdrop), a client
// only talks to the gateway's user, and safeWriter escapes the output. Never use a path from a gateway's
// response or data directory with root privileges.
//
// Results go to stdout. Errors go to stderr, with a hint for the operator. Human-readable output may change,
// whereas --json output is a stable interface for scripts. Colors are used only on terminals, and never if
// NO_COLOR is set.
package cli
