// Package service manages the gateway's systemd service, as installed by the Debian package, from commands
// that run as root.
//
// Start with [Find] and [Service.Install]. A command that changes the configuration follows these steps:
//
//	text := Read(cistern.toml); Set(text, key, value)   preserves the rest of the text
//	Install(change)                                     checks all files first, and backs up those it replaces
//	Restart                                             waits until the gateway responds
//	Undo(change.Name)                                   if that fails, or later
//
// [Service.ReplaceMosquitto] is such a command.
//
// Root owns /etc/cistern, and the service's group can read it. The data directory belongs to the service
// user, so root only accesses it through [Service.AsUser]. Package privdrop explains why.
package service
