// Package cli implements the cistern command: it parses arguments, calls the package that does the work, and prints the
// result. Begin reading in root.go, which lists the commands.
//
// A command is one file with its help, flags and output: site_join.go for `cistern site join`. A tiny subcommand shares
// the file of its parent, or of its opposite. A new command needs such a file, and its constructor in its parent's
// AddCommand. It reaches a running gateway with gatewayCommand, and sends orders that package api declares. Scripts
// in testdata test it. The other files serve several commands:
//
//	gateway_*.go, local_gateway.go, service.go      find a gateway, running or stopped
//	as_root.go                                      the administrator's files, after root has given up its permissions
//	centre_flags.go                                 find the centre
//	arguments.go, confirm.go, terminal*.go          input
//	global_flags.go, help.go                        the flags that all commands share; the form of each help
//	output*.go, exit.go, permission.go              tables, progress, errors with hints
//	config_change.go, settings_centre.go            the flags and output of commands that change the site config
//
// Work that takes more than a request or two belongs in another package, which knows nothing of flags or terminals. It reports
// progress and asks for confirmation through callbacks, and returns typed errors. The explain functions here, such as
// explainUpgrade, turn those into hints and exit codes.
//
//	agent/rollout/rolling       upgrade a gateway or a whole site
//	agent/rollout/configpush    change the site config, directly or through the upstream cluster
//	agent/site/setup            create, join, leave and recover a site
//	agent/admin/useradmin       add, remove, import and sign users
//	agent/admin/dump            decode journal files
//
// Root must not trust the gateway's user. A command gets that by default if it finds its gateway through gatewayFlags: load gives up
// root's permissions before it returns the data directory (see package privdrop), a client only talks to the gateway's user, and
// safeWriter escapes what is printed. Never use a path from a gateway's response or data directory with root's permissions.
//
// Results go to stdout. Errors go to stderr, with a hint for the operator. Output for people may
// change; with --json it is a stable interface for scripts. Colours appear on terminals only, and
// never if NO_COLOR is set.
package cli
