// Package service is the gateway as the service of the Debian package, seen from a command that root runs.
//
// Begin reading with [Find] and [Service.Install]. A command that changes the configuration goes through these steps:
//
//	text := Read(cistern.toml); Set(text, key, value)   the rest of the text stays
//	Install(change)                                     checks all files first, and keeps those that it replaces
//	Restart                                             waits until the gateway answers
//	Undo(change.Name)                                   if that has failed, or later
//
// [Service.ReplaceMosquitto] is such a command.
//
// Root owns /etc/cistern, and the service's group can read it. The data directory belongs to the service's user, so root uses it
// only through [Service.AsUser]: package owner explains why.
package service
