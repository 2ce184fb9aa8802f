// Package cli implements the cistern command: it parses arguments, calls the package that does the work, and prints the
// result. Begin reading in root.go, which lists the commands.
//
// A command is one file with its help, flags and work: site_join.go for `cistern site join`. A tiny subcommand shares
// the file of its parent, or of its opposite. A new command needs such a file, and its constructor in its parent's
// AddCommand. It reaches a running gateway with gatewayCommand, and sends orders that package status declares. Scripts
// in testdata test it. The other files serve several commands:
//
//	gateway_*.go, local_gateway.go, service.go      find a gateway, running or stopped
//	as_root.go                                      the administrator's files, after root has given up its permissions
//	centre_flags.go                                 find the centre
//	arguments.go, confirm.go, terminal*.go          input
//	global_flags.go, help.go                        the flags that all commands share; the form of each help
//	output*.go, exit.go, permission.go              tables, progress, errors with hints
//	logins.go, package_file.go, settings_*.go       the work that the commands for users, updates or settings share
//
// Root must not trust the gateway's user. A command gets that by default if it finds its gateway through gatewayFlags: load gives up
// root's permissions before it returns the data directory (see package owner), a client only talks to the gateway's user, and
// safeWriter escapes what is printed. Never use a path from a gateway's response or data directory with root's permissions.
//
// Results go to stdout. Errors go to stderr, with a hint for the operator. Output for people may
// change; with --json it is a stable interface for scripts. Colours appear on terminals only, and
// never if NO_COLOR is set.
package cli
